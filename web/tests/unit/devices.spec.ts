import { expect, test } from "@playwright/test";
import { form, vmWith } from "./setup";
import type { Schema, VmSpec } from "../../src/api/types";
import { keysFor, LAYOUTS, type LayoutName } from "../../src/console/keyboard";
import { connectionOf, macOf, networkWarning } from "../../src/pages/create/nic";
import { securityRuleOf, securityRuleText } from "../../src/pages/networks/securityRules";
import { bootFields, bootOrder, freeDiskName, limitsText, NIC_LIMITS, vlanText } from "../../src/pages/vm/devices";

const permutations = (items: string[]): string[][] =>
  items.length < 2
    ? [items]
    : items.flatMap((first) => permutations(items.filter((item) => item !== first)).map((rest) => [first, ...rest]));

test("every boot order can follow every other", () => {
  const { spec } = vmWith({
    boot: "disk",
    disks: [{ name: "vda" }, { name: "vdb" }],
    cdroms: [{ name: "cd0" }],
    nics: [{ mac: "m" }],
  });
  const orders = [...permutations(["vda", "vdb", "cd0"]), ...permutations(["vda", "vdb", "cd0", "m"])];
  for (const first of orders) {
    const between = bootFields(spec, first) as VmSpec;
    expect(orders.map((second) => bootOrder(bootFields(between, second) as VmSpec))).toEqual(orders);
  }
  expect({ ...spec, ...bootFields(spec, ["cd0", "vda", "vdb"]) }).toEqual({ ...spec, boot: "cdrom" });
});

test("a new disk gets neither the name of a detached nor of a pending one", () => {
  const vm = vmWith({ disks: [{ name: "vda" }], next: { disks: [{ name: "vdb" }] } }, { kept_disks: { vdc: {} } });
  expect([freeDiskName(vm, "virtio"), freeDiskName(vm, "sata")]).toEqual(["vdd", "sda"]);
});

test("a card is described with its VLANs and limits", () => {
  expect([vlanText({}, { vlan: 7 }), vlanText({ vlan: 1, trunk: "2-4" }), vlanText({})]).toEqual([
    "7",
    "1, tagged 2-4",
    "",
  ]);
  expect(limitsText(NIC_LIMITS, { in_mib_s: 0, out_mib_s: 5 })).toBe("5 MiB/s out");
});

test("addresses are read as people type them", () => {
  for (const mac of ["52:54:00:AB:CD:EF", "52-54-00-ab-cd-ef", " 5254.00ab.cdef"])
    expect(macOf(form({ mac }))).toBe("52:54:00:ab:cd:ef");
  expect(() => macOf(form({ mac: "52:54" }))).toThrow("six pairs");
  expect(connectionOf(form({ ip: "10.0.0.5/24", prefix_len: "" }))).toMatchObject({ ip: "10.0.0.5", prefix_len: 24 });
  expect(connectionOf(form({ ip: "10.0.0.5/24" }))).toMatchObject({ ip: "10.0.0.5", prefix_len: undefined });
});

test("a card loses its addresses only with its network", () => {
  const nic = { network: { network: "blue" }, ip: "10.0.0.5", ip6: "fd00::5", boot_order: 1 };
  expect(connectionOf(form({ network: "blue" }), nic)).toEqual(nic);
  expect(connectionOf(form({ network: "" }), nic)).toEqual({ network: "user", boot_order: 1 });
});

test("a network that hosts lack gets a warning", () => {
  const warning = (hosts: object, host?: string) =>
    networkWarning({ metadata: { name: "lan" }, status: { hosts } } as Schema["Network"], host);
  const a = { problem: "no bridge" };
  expect(warning({ a })).toBe("No host has the network lan: no bridge");
  expect(warning({ a, b: {} }, "a")).toContain("host a lacks");
  expect([warning({ a, b: {} }, "b"), warning({})]).toEqual([undefined, undefined]);
});

test("the other end of a firewall rule is a group, a subnet or an address", () => {
  const text = (peer: string) =>
    securityRuleText(securityRuleOf(form({ protocol: "tcp", ports: "22; 80 - 90", peer })));
  expect(["", "web", "10.0.0.0/8", "10.0.0.1", "fd00::1"].map(text)).toEqual(
    ["anywhere", "group web", "10.0.0.0/8", "10.0.0.1/32", "fd00::1/128"].map((peer) => `tcp/22,80-90 from ${peer}`),
  );
});

test("every keyboard layout types all of ASCII, each character in its own way", () => {
  const strokes = (text: string, layout: LayoutName) =>
    keysFor(text, layout)
      .map(({ code, modifier }) => (modifier ? `${modifier.code}+${code}` : code))
      .join(" ");
  const ascii = Array.from({ length: 95 }, (_, index) => String.fromCharCode(32 + index));
  for (const name of Object.keys(LAYOUTS) as LayoutName[]) {
    for (const rows of [LAYOUTS[name].plain, LAYOUTS[name].shifted])
      expect(
        rows.map(({ length }) => length),
        name,
      ).toEqual([13, 12, 12, 11]);
    expect(new Set(ascii.map((character) => strokes(character, name))).size).toBe(ascii.length);
  }
  expect(strokes("y^@o\u0308\r\n", "German")).toBe("KeyZ Backquote Space AltRight+KeyQ Semicolon Enter");
  expect(strokes("a1", "French")).toBe("KeyQ ShiftLeft+Digit1");
  expect(() => keysFor("ö", "English (US)")).toThrow("no key for “ö”");
});

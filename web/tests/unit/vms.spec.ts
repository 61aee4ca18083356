import { expect, test } from "@playwright/test";
import { form, vmWith } from "./setup";
import { hostRulesOf, preferencesText } from "../../src/pages/rules/hostRules";
import {
  hostRuleTexts,
  replaceRule,
  ruleOf,
  ruleText,
  sharedRules,
  violator,
  type Rule,
} from "../../src/pages/rules/rules";
import { relabelled, runInOrder } from "../../src/pages/vms/bulk";
import { addressesOf, stateOfVm } from "../../src/pages/vms/facts";
import { applies, POWER } from "../../src/pages/vms/operations";

const APART: Rule = { wants: "apart", with: { app: "db" } };

test("equal rules of a project are listed once, in either form", () => {
  const placement = { rules: [APART] };
  const vms = [{ placement }, { placement: { apart_from: APART.with } }, { placement, project: "shop" }].map((spec) =>
    vmWith(spec),
  );
  expect(sharedRules(vms).map(({ project, vms }) => `${project} ${vms.length}`)).toEqual(["default 2", "shop 1"]);
  expect(ruleText({ ...APART, over: "rack", weight: 5 })).toBe(
    "Preferably not in the same rack as VMs with the label app=db",
  );
});

test("a rule is judged by the VMs that run", () => {
  const violatorOf = (wants: Rule["wants"], ...hosts: string[]) => {
    const vms = hosts.map((host_name, index) => vmWith({}, { host_name }, { name: `vm-${index}` }));
    return violator({ key: "", project: "", rule: { ...APART, wants }, vms }, vms, (host) => host.charAt(0))?.metadata
      .name;
  };
  expect([violatorOf("apart", "a1", "b1", "b2"), violatorOf("together", "a1", "a2", "b1")]).toEqual(["vm-1", "vm-2"]);
  expect([violatorOf("apart", "a1", "", ""), violatorOf("together", "a1", "")]).toEqual([undefined, undefined]);
});

test("only the label of a named rule comes and goes with it", () => {
  const named = ruleOf(form({ wants: "apart", over: "host", name: " main dbs " }));
  const vm = vmWith({ placement: { apart_from: APART.with } }, {}, { labels: APART.with });
  const { metadata, spec } = replaceRule(vm, APART, named);
  expect([metadata?.labels, spec?.placement]).toEqual([
    { app: "db", "rule.main-dbs": "member" },
    { rules: [named], apart_from: {} },
  ]);
  expect(replaceRule(vmWith({ ...spec }, {}, metadata), named).metadata?.labels).toEqual({ app: "db" });
  expect(() => ruleOf(form({ with: "a=1, b=2" }))).toThrow("one label");
});

test("preferences for hosts survive their field", () => {
  const prefers = { "disk=ssd": 60, "at=a,b:7": 3 };
  expect(hostRulesOf(form({ prefers: preferencesText(prefers) })).prefers).toEqual(prefers);
  expect(hostRuleTexts({ prefers: hostRulesOf(form({ prefers: "disk = ssd" })).prefers })).toEqual([
    "Prefers hosts with disk=ssd (weight 50)",
  ]);
  expect(() => hostRulesOf(form({ prefers: "ssd" }))).toThrow("disk=ssd:60");
});

test("work on several VMs follows their start order, and goes on after a failure", async () => {
  const vms = [10, 2, 0].map((order) => vmWith({ start_order: { order } }, {}, { name: `vm-${order}` }));
  const calls: string[] = [];
  const errors = await runInOrder(vms, async ({ metadata }) => {
    if (calls.push(metadata.name) === 2) throw new Error("no room");
  });
  expect([calls, errors]).toEqual([["vm-0", "vm-2", "vm-10"], ["vm-2: no room"]]);
  expect(relabelled(vmWith({}, {}, { labels: { a: "1", b: "1", c: "1" } }), { a: "2" }, ["b"])).toEqual({
    a: "2",
    c: "1",
  });
});

test("a VM is offered the operations of its phase", () => {
  const offered = (phase: string) =>
    POWER.filter((one) => applies(one, vmWith({}, { phase })))
      .map(({ label }) => label)
      .join();
  expect(["Stopped", "Pending", "Paused"].map(offered)).toEqual(["Start", "Force off", "Start,Save to disk,Force off"]);
  expect([vmWith({ power: "stopped" }), vmWith({}, { migration: "m" })].map(stateOfVm)).toEqual([
    "Stopping",
    "Migrating",
  ]);
});

test("only reachable addresses are shown, IPv4 first", () => {
  const guest = { interfaces: [{ addresses: ["fe80::1/64", "10.0.0.5/24", "127.0.0.1", "192.0.2.1"] }] };
  expect(addressesOf(vmWith({}, { ports: [{ ip: "10.0.0.5", ip6: "fd00::5" }], guest }))).toEqual([
    "10.0.0.5",
    "192.0.2.1",
    "fd00::5",
  ]);
});

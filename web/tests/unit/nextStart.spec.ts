import { expect, test } from "@playwright/test";
import { vmWith } from "./setup";
import { plannedSpec, specFor } from "../../src/api/nextStart";
import type { Vm } from "../../src/api/types";
import { pendingChanges, restartFields, runningSpec } from "../../src/pages/vm/pending";

const edit = (vm: Vm, change: object) => specFor(vm, { ...plannedSpec(vm), ...change });
const disk = (name: string) => ({ name, source: { empty_mib: 8 } });

test("only what a VM cannot take now waits for its next start", () => {
  const change = { mem_mib: 256, title: "Web", tpm: true };
  expect(edit(vmWith({}, { phase: "Stopped" }), change)).toEqual(change);
  expect(edit(vmWith({}), change)).toEqual({ mem_mib: 256, title: "Web", next: change });
  expect(edit(vmWith({}, { phase: "Saved", saved: {} }), change)).toEqual({ mem_mib: 128, title: "Web", next: change });
});

test("the channel of a guest agent waits, but not its permission to run commands", () => {
  const guest_agent = { exec: true };
  expect(edit(vmWith({ guest_agent: {} }), { guest_agent })).toEqual({ mem_mib: 128, guest_agent });
  expect(edit(vmWith({}), { guest_agent })).toEqual({ mem_mib: 128, next: { mem_mib: 128, guest_agent } });
});

test("vCPUs wait together with their topology", () => {
  const [vm, change] = [vmWith({ cpus: 2, topology: { sockets: 2 } }), { cpus: 3, topology: { sockets: 1 } }];
  expect(edit(vm, change)).toEqual({ ...vm.spec, next: { ...vm.spec, ...change } });
});

test("an edit keeps the other changes that wait", () => {
  const next = { mem_mib: 512, tpm: true, disks: [disk("vdb")] };
  const vm = vmWith({ next });
  expect(edit(vm, { title: "Web" })).toEqual({ mem_mib: 128, title: "Web", next });
  expect(edit(vm, { tpm: undefined }).next).toEqual({ ...next, tpm: undefined });
  expect(edit(vm, { rng: true, disks: [disk("vda")] }).next).toEqual({
    ...next,
    rng: true,
    disks: [disk("vdb"), disk("vda")],
  });
});

test("pending changes are described, and discarding them keeps those in effect", () => {
  const spec = {
    mem_mib: 2048,
    cpus: 2,
    disks: [disk("vdb"), disk("sdb")],
    nics: [{ mac: "m", model: "e1000", groups: ["web"] }],
  };
  const built = { mem_mib: 128, cpus: 1, disks: [disk("sda")], nics: [{ mac: "m", model: "virtio" }] };
  const needs_restart = ["mem_mib", "disks[sda]", "disks[sdb]", "nics[0]"];
  const vm = vmWith({ ...spec, next: { ...spec, power: "stopped", vnc: {} } }, { built, needs_restart });
  expect(pendingChanges(vm)).toEqual([
    "Memory: 128 MiB → 2 GiB",
    "Disk sda: removed",
    "Disk sdb: added",
    "Network card m: changed",
    "Display: off → on",
  ]);
  expect(runningSpec(vm)).toEqual({
    mem_mib: 128,
    cpus: 2,
    disks: [disk("sda"), disk("vdb")],
    nics: [{ mac: "m", model: "virtio", groups: ["web"] }],
  });
  expect(pendingChanges(vmWith(spec, { built }))).toEqual([]);
  expect(pendingChanges(vmWith({ ...spec, next: spec }))).toEqual(["A password or user data: changed"]);
});

test("a size needs a restart only if hot-plug cannot reach it", () => {
  const vm = vmWith({ cpus: 1, hotplug: { max_cpus: 2, max_mem_mib: 512 } });
  const changes = [{ cpus: 2, mem_mib: 512 }, { cpus: 3 }, { mem_mib: 640 }, { mem_mib: 200 }, { tpm: true }];
  expect(changes.map((change) => restartFields(vm, { ...vm.spec, ...change }).join())).toEqual([
    "",
    "cpus",
    "mem_mib",
    "mem_mib",
    "tpm",
  ]);
});

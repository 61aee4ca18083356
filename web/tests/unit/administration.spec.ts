import { rowsOf } from "../../src/pages/networks/hostRows";
import { dataOf } from "../../src/ui/series";
import { form } from "./setup";
import { readFileSync } from "node:fs";
import { expect, test } from "@playwright/test";
import type { Host, Pool, Schema } from "../../src/api/types";
import { bindingName } from "../../src/pages/access/permissions";
import { isSuspended, ranked } from "../../src/pages/availability/forecast";
import { stateOfHost } from "../../src/pages/hosts/summaries";
import { merged } from "../../src/pages/overview/findings";
import { baselineOf, MITIGATIONS, MODELS } from "../../src/pages/settings/baseline";
import { deliveryText, notifierSpecOf } from "../../src/pages/settings/notifier";
import { locationOf, poolSpecOf, stateOfPool, typeOfPool } from "../../src/pages/storage/pool";
import { missedBackups, placed, planOf, schedulesOf } from "../../src/pages/storage/schedule";

const pool = (spec: object, status = {}) => ({ spec, status }) as Pool;
const host = (status: object, spec = {}, name = "h") => ({ metadata: { name }, spec, status }) as Host;

test("a pool's form gives only the fields of its type", () => {
  const values = form({ name: "vms", server: " nas ", export: "/vms", portal: "san", trust_locks: "on" });
  const nfs = pool(poolSpecOf("nfs", values));
  expect([typeOfPool(nfs), locationOf(nfs), nfs.spec.trust_locks]).toEqual(["nfs", "NFS nas:/vms", undefined]);
  expect(nfs.spec.path).toBe("/var/lib/dunlin-pools/vms");
  expect(poolSpecOf("iscsi", values).iscsi).toEqual({ portal: "san", target: "" });
});

test("a state is the most important thing about a pool or a host", () => {
  const troubled = { nearly_full: "2027", hosts: { h: { problem: "gone" } } };
  expect([pool({ maintenance: true }, troubled), pool({}, troubled), pool({})].map(stateOfPool)).toEqual([
    "Maintenance",
    "Warning",
    "Ready",
  ]);
  const statuses = [{ phase: "Up" }, { phase: "Down" }, { phase: "Down", standby: {} }];
  expect(statuses.map((status) => stateOfHost(host(status, { cordoned: true })))).toEqual([
    "Cordoned",
    "Down",
    "Standby",
  ]);
});

test("a schedule is found where it was placed, and a missed VM is listed once", () => {
  const plan = planOf(form({ at: "02:00", days: ["sat", "sun"], daily: "7" }));
  expect(plan).toEqual({ at: "02:00", days: ["sat", "sun"], keep: { daily: 7 } });
  for (const name of ["default", "nightly"]) expect(schedulesOf(pool(placed(name, plan).spec))).toEqual([[name, plan]]);
  const status = { overdue: { db: "late" }, schedules: { a: { skipped: { db: "full" } }, b: {} } };
  expect(missedBackups(pool({}, status))).toEqual([["db", "full"]]);
});

test("amounts are whole numbers", () => {
  expect(form({ a: "gpu = 2; seat=0" }).amounts("a")).toEqual({ gpu: 2, seat: 0 });
  for (const a of ["gpu=two", "gpu=", "gpu=-1"]) expect(() => form({ a }).amounts("a")).toThrow("whole number for gpu");
});

test("a mail server needs no scheme, and a header needs a name", () => {
  const mail = (server: string) => notifierSpecOf(form({ channel: "Mail", server, to: "a@x; b@x", project: "shop" }));
  expect(["mx", "mx:465", "smtps://mx"].map((server) => mail(server).mail?.server)).toEqual([
    "smtp://mx",
    "smtps://mx:465",
    "smtps://mx",
  ]);
  expect(deliveryText(mail("mx"))).toBe("warnings of project shop to a@x, b@x");
  expect(notifierSpecOf(form({ headers: "X-Key: a:b\r\n" })).webhook?.headers).toEqual({ "x-key": "a:b" });
  expect(() => notifierSpecOf(form({ headers: "token" }))).toThrow("NAME: VALUE");
});

test("a binding gets a valid name that is free", () => {
  expect(bindingName({ role: "r", project: "shop", users: ["dev"] }, ["shop-dev", "shop-dev-2"])).toBe("shop-dev-3");
  for (const group of ["cn=Ops, ou=People", "運用", "x".repeat(200)])
    expect(bindingName({ role: "r", groups: [group] }, [])).toMatch(/^[a-z][a-z-]{0,61}[a-z]$/);
});

test("the forecast begins with unprotected VMs, and a suspension ends", () => {
  const vms = [{}, { priority: 1, bound_s: 9 }, { priority: 90, bound_s: 9 }, { priority: 0 }].map((vm, index) => ({
    ...vm,
    vm: `v${index}`,
    host: `h${index}`,
    why: "",
  }));
  expect(ranked(vms, "")).toEqual([...vms].reverse());
  expect(ranked(vms, " H1")).toEqual([vms[1]]);
  const spec = { ha: { suspended_until: new Date(5).toISOString() } };
  expect([isSuspended(spec, 4), isSuspended(spec, 5), isSuspended({}, 0)]).toEqual([true, false, false]);
});

test("findings with one remedy are merged, errors first", () => {
  const findings = Object.entries({ a: "warning", b: "warning", c: "error" }).map(([about, grade]) => ({
    about,
    grade,
  }));
  expect(merged(findings as Schema["Finding"][]).map(({ about }) => about)).toEqual(["c", "a and 1 other"]);
});

test("the baseline is the best model and the mitigations of all hosts with KVM", () => {
  const withCpu = (name: string, cpu_models: string[], cpu_features: string[], usable = true) =>
    host(
      { capabilities: { drivers: [{ name: "qemu", accels: [{ accel: "kvm", usable }], cpu_models, cpu_features }] } },
      {},
      name,
    );
  const emulated = withCpu("emulated", [], [], false);
  expect(baselineOf([emulated])).toBeUndefined();
  expect(
    baselineOf([
      emulated,
      withCpu("new", MODELS, ["avx", "pcid", "ssbd"]),
      withCpu("old", MODELS.slice(1), ["avx", "pcid"]),
    ]),
  ).toEqual({ model: "x86-64-v3,+pcid", better: { model: "x86-64-v4", hosts: ["old"] } });
});

test("the baseline uses the scheduler's lists", () => {
  const listed = (file: string, name: string) =>
    readFileSync(file, "utf8")
      .split(`const ${name}:`)[1]
      .split("\n];")[0]
      .match(/(?<=^ +\(?")[^"]+/gm);
  expect(MODELS).toEqual(listed("../scheduler/src/baseline.rs", "MODELS"));
  expect(MITIGATIONS).toEqual(listed("../proto/model/src/vm/cpu_features.rs", "MITIGATIONS"));
});

test("the hosts of a network with a finding come first", () => {
  const status: object = { hosts: { a: {}, b: { problem: "no bridge" }, c: {} } };
  const check: object = { mtu: 1450, hosts: { c: { mtu: 1400 } } };
  expect(rowsOf({ status } as Schema["Network"], check as Schema["NetworkCheck"])).toMatchObject([
    { host: "b", state: "Failed" },
    { host: "c", state: "Warning", findings: "packets of 1450 bytes are lost" },
    { host: "a", state: "Ready" },
  ]);
});

test("a graph has a gap where samples are missing", () => {
  const points = [10, 20, 90].map((s) => ({ at: new Date(s * 1000).toISOString(), load: { mem_mib: s } }));
  expect(dataOf({ points, step_s: 10 } as Schema["LoadHistory"], ["mem_mib"])).toEqual([
    [10, 20, 30, 90],
    [10, 20, null, 90],
  ]);
});

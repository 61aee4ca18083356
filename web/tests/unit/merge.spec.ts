import { expect, test } from "@playwright/test";
import { Conflict, difference, merge } from "../../src/api/merge";

type Spec = Record<string, unknown>;

/** The spec after a user has changed `before` into `after`, or the path of the conflict. */
function merged(opened: Spec, after: Spec, current: Spec, before = opened) {
  try {
    return merge({ opened, before, after, current }, "spec");
  } catch (error) {
    if (error instanceof Conflict) return error.path;
    throw error;
  }
}

test("a value that the form has rounded stays unless it is changed", () => {
  const [stored, shown] = [
    { idle_s: 90, ready: 1 },
    { idle_s: 120, ready: 1 },
  ];
  expect(merged(stored, { idle_s: 120, ready: 2 }, stored, shown)).toEqual({ idle_s: 90, ready: 2 });
  expect(merged(stored, { idle_s: 180, ready: 1 }, stored, shown)).toEqual({ idle_s: 180, ready: 1 });
});

test("two changes of one field conflict unless they agree", () => {
  expect(merged({ cpus: 1 }, { cpus: 2 }, { cpus: 4 })).toBe("spec.cpus");
  expect(merged({ cpus: 1 }, { cpus: 2 }, { cpus: 2 })).toEqual({ cpus: 2 });
  expect(merged({ title: "a" }, { title: "b" }, {})).toBe("spec.title");
  expect(merged({ protected: true }, { protected: false }, {})).toEqual({});
  expect(merged({}, { vnc: {} }, { vnc: { port: "auto" } })).toEqual({ vnc: { port: "auto" } });
  expect(merged({}, { ha: { priority: 50 } }, { ha: { priority: 70 } })).toBe("spec.ha");
});

test("a setting that was removed does not come back, and one that was changed is not removed", () => {
  const opened = { ha: { priority: 50 } };
  expect(merged(opened, { ha: { priority: 50, after: ["db"] } }, {})).toBe("spec.ha");
  expect(merged(opened, {}, { ha: { priority: 70 } })).toBe("spec.ha");
  expect(merged(opened, { ...opened, cpus: 2 }, {})).toEqual({ cpus: 2 });
});

test("what the API leaves out as empty or default is no conflict", () => {
  expect(merged({ quota: { vms: 1 } }, { quota: { vms: 1, vcpus: 2 } }, {})).toEqual({ quota: { vcpus: 2 } });
  const [before, current] = [{ balance: { mode: "off" } }, { balance: { mode: "off", level: 5 } }];
  expect(merged({}, { balance: { mode: "auto" } }, current, before)).toEqual({ balance: { mode: "auto", level: 5 } });
});

test("labels may be empty, and have the names of properties of objects", () => {
  const labelled = (labels: string) => ({ metadata: { labels: JSON.parse(labels) } });
  const [opened, after] = [labelled('{"empty": ""}'), labelled('{"constructor": "a", "__proto__": "b"}')];
  const patch = difference(opened, merge({ opened, before: opened, after, current: opened }));
  expect(JSON.stringify(patch)).toBe('{"metadata":{"labels":{"empty":null,"constructor":"a","__proto__":"b"}}}');
});

test("devices are found by their key, wherever they are now", () => {
  const [a, b, c] = [{ mac: "a" }, { mac: "b", model: "e1000" }, { mac: "c" }];
  const publish = (current: Spec[]) =>
    merged({ nics: [a, b] }, { nics: [{ mac: "b", publish: ["1:2"] }] }, { nics: current }, { nics: [{ mac: "b" }] });
  expect(publish([{ ...b, groups: ["g"] }, c])).toEqual({ nics: [{ ...b, groups: ["g"], publish: ["1:2"] }, c] });
  expect(publish([a])).toBe("spec.nics[b]");
  expect(merged({ nics: [a, b] }, { nics: [b] }, { nics: [a, b, c] })).toEqual({ nics: [b, c] });
  expect(merged({ nics: [a, b] }, { nics: [b] }, { nics: [{ ...a, vlan: 2 }, b] })).toBe("spec.nics[a]");
});

test("a new order of disks is saved or refused, never dropped", () => {
  const disks = (names: string) => ({ disks: [...names].map((name) => ({ name })) });
  expect(merged(disks("ab"), disks("ba"), disks("ab"))).toEqual(disks("ba"));
  expect(merged(disks("ab"), disks("ba"), disks("abc"))).toBe("spec.disks");
  expect(merged(disks("ab"), disks("xab"), disks("abc"))).toBe("spec.disks");
  expect(merged(disks("ab"), disks("abx"), disks("ba"))).toEqual(disks("bax"));
});

test("sets take the additions and removals of both, and other lists are one value", () => {
  const groups = (names: string) => ({ groups: [...names] });
  expect(merged(groups("abc"), groups("bcx"), groups("aby"))).toEqual(groups("byx"));
  expect(merged(groups("ab"), groups("b"), groups("b"))).toEqual(groups("b"));
  expect(merged(groups("a"), groups("x"), groups("y"))).toBe("spec.groups");
  expect(merged({ days: ["sat"] }, { days: [] }, { days: ["sat", "sun"] })).toBe("spec.days");
});

test("a patch has only what differs", () => {
  expect(difference({ a: { b: 1, c: 2 }, d: [1] }, { d: [1], a: { c: 2, b: 1, e: undefined } })).toBeUndefined();
  expect(difference({ a: { b: 1, c: 2 }, d: [1], e: 1 }, { a: { b: 1 }, d: [1, 2], e: 1, f: {} })).toEqual({
    a: { c: null },
    d: [1, 2],
    f: {},
  });
});

import { expect, test } from "@playwright/test";
import { partsOf, subjectOf } from "../../src/remedies/parse";

test("a command becomes the action of the object that it names", () => {
  expect(partsOf("remove the cause, then run `dunlin vm start shop.web`")).toMatchObject([
    "remove the cause, then ",
    { label: "Start (shop.web)", action: { kind: "Vm", name: "shop.web", label: "Start" } },
  ]);
});

test("a command without a name is about the subject, if that is of its kind", () => {
  for (const text of ["`dunlin host power status NAME`", "`dunlin host set --bmc`", "`dunlin host drain`"]) {
    expect(partsOf(text, subjectOf("host h1"))).toMatchObject([{ action: { name: "h1" } }]);
    const [link] = partsOf(text, subjectOf("vm web"));
    expect(link).toMatchObject({ path: "/hosts" });
    expect(link).not.toHaveProperty("action");
  }
});

test("the subject's name in its project means the subject", () => {
  const nameFor = (about: string) => partsOf("`dunlin vm expire web`", subjectOf(about));
  expect(nameFor("vm shop.web")).toMatchObject([{ action: { name: "shop.web", label: "Set expiry" } }]);
  expect(partsOf("`dunlin vm expire shop/web`", subjectOf("vm web"))).toMatchObject([{ action: { name: "web" } }]);
  expect(nameFor("vm shop.db")).toMatchObject([{ action: { name: "web" } }]);
});

test("a command after a colon needs no backticks", () => {
  expect(partsOf("If it is gone for good: dunlin host remove h1.lan --force. Or wait")).toMatchObject([
    "If it is gone for good: ",
    { command: "dunlin host remove h1.lan --force", action: { name: "h1.lan" } },
    ". Or wait",
  ]);
});

test("flags and whole words choose the remedy, and recommended values stay", () => {
  expect(partsOf("keep fewer with `dunlin pool set --keep`")).toMatchObject([
    "keep fewer under ",
    { path: "/storage/schedules" },
  ]);
  expect(partsOf("`dunlin pool set nas --overcommit`")).toMatchObject([{ action: { label: "Edit pool" } }]);
  expect(partsOf("`dunlin pool show nas`")).toMatchObject([{ path: "/pools/nas" }]);
  expect(partsOf("`dunlin directory test corp`")).toMatchObject([{ action: { kind: "Directory", label: "Test" } }]);
  expect(partsOf("`dunlin timed-action list`")).toMatchObject([{ path: "/timed-actions" }]);
  expect(partsOf("`dunlin advice`")).toMatchObject([{ path: "/planning" }]);
  expect(partsOf("`dunlin simulate --from-history 30d`")).toMatchObject([{ path: "/planning/replay" }]);
  expect(partsOf("`dunlin vm backups`")).toMatchObject([{ path: "/storage/backups" }]);
  expect(partsOf("`dunlin cluster set --vm-overhead-mib 64`")).toMatchObject([
    { label: "Settings (vm overhead MiB 64)" },
  ]);
});

test("what the portal or the user cannot do stays a command", () => {
  expect(partsOf("run `dunlin ca rotate`, see `next` or `")).toEqual([
    "run ",
    { code: "dunlin ca rotate" },
    ", see ",
    { code: "next" },
    " or `",
  ]);
  expect(partsOf("run `dunlin ha resume`", undefined, () => false)).toEqual(["run ", { code: "dunlin ha resume" }]);
});

test("a page of the manual becomes a link", () => {
  expect(partsOf("(see `dunlin manual numa`)")).toEqual(["(see ", { manual: "numa" }, ")"]);
});

test("a finding about several objects has no subject", () => {
  expect(subjectOf("pool nas")).toEqual({ kind: "Pool", name: "nas" });
  expect(subjectOf("host h1 and 2 others")).toBeUndefined();
});

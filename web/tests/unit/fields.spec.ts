import { expect, test } from "@playwright/test";
import { exactSize, parseMib } from "../../src/format";
import { withVerbs } from "../../src/pages/access/permissions";
import { keepText, timesText } from "../../src/pages/storage/schedule";
import { labelsText, namesText, parseLabels, parseNames } from "../../src/ui/quoting";

test("labels and names survive a field, whatever their characters", () => {
  const characters = ["", "a", " ", ",", ";", "=", '"', "\\", "\n", "\u2028", "\u00a0", "🐦"];
  const words = characters.flatMap((a) => characters.flatMap((b) => characters.map((c) => a + b + c))).filter(Boolean);
  const labels = { ...Object.fromEntries(words.map((word) => [word, word])), empty: "" };
  expect(labelsText(labels)).not.toContain("\n");
  expect(parseLabels(labelsText(labels))).toEqual(labels);
  expect(parseNames(namesText(words))).toEqual(words);
});

test("labels are read as people type them, or refused", () => {
  expect(parseLabels(' owner = Jane Doe;dn="cn=web,ou=shop", ')).toEqual({ owner: "Jane Doe", dn: "cn=web,ou=shop" });
  for (const text of ["dn=cn=web,ou=shop", "a=1 b=2", "a", "=1"]) expect(() => parseLabels(text)).toThrow("key=value");
  for (const text of ['a="1', 'a=19" rack', 'a="\\x"']) expect(() => parseLabels(text)).toThrow("double quotes");
  expect(() => parseLabels("a=1, a=2")).toThrow("twice");
});

test("sizes survive a field", () => {
  for (const size of [0, 1, 1023, 1024, 1537, 4_194_303, 4_194_304])
    expect(parseMib(exactSize(size).join(" "))).toBe(size);
});

test("a size is in the unit beside its field, unless it has its own", () => {
  const sizes = ["32", "1,5", "512m", "2 TB", "３２", "1,024", "-1", "2 KiB", ""].map((text) => parseMib(text, "GiB"));
  expect(sizes).toEqual([32_768, 1536, 512, 2_097_152, 32_768, undefined, undefined, undefined, undefined]);
});

test("a role's rules change only for the kind that was edited", () => {
  const rules: Parameters<typeof withVerbs>[0] = [{ kinds: ["Vm", "Image"], verbs: ["read", "delete"] }];
  expect(withVerbs(rules, "Vm", ["delete", "read"])).toEqual(rules);
  const added = withVerbs(rules, "Vm", ["read", "delete", "exec"]);
  expect(added).toEqual([...rules, { kinds: ["Vm"], verbs: ["exec"] }]);
  expect(withVerbs(added, "Vm", ["read", "exec"])).toEqual([
    { kinds: ["Image"], verbs: ["read", "delete"] },
    { kinds: ["Vm"], verbs: ["exec", "read"] },
  ]);
  expect(withVerbs(withVerbs(added, "Vm", []), "Image", [])).toEqual([]);
});

test("a schedule is described with its defaults", () => {
  expect([timesText({}), keepText({})]).toEqual(["daily at 00:00 UTC", "all"]);
  expect(timesText({ every_h: 4, days: ["sat", "sun"] })).toBe("every 4 h from 00:00 UTC, on Sat, Sun");
  expect(timesText({ days: ["sat"], at: "03:00", time_zone: "Asia/Tokyo" })).toBe("Sat at 03:00 Asia/Tokyo");
  expect(keepText({ keep: { yearly: 2, latest: 3 } })).toBe("3 latest, 2 yearly");
});

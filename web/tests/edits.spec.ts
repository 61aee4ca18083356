// Saves every edit form unchanged, and beside a colleague's change. Nothing else in the object may differ.

import { readdirSync, readFileSync } from "node:fs";
import { expect, type Page } from "@playwright/test";
import { button, choose, fill, logIn, row, send, submit, test, visit } from "./browser";
import { addUser } from "./cluster";
import { apply } from "./demo";
import { EDITS, LABELS, LIST_CHANGES, OBJECTS, type Change } from "./edits";

// A schedule without a zone must not get the browser's.
test.use({ timezoneId: "Asia/Tokyo" });

/** A request of the REST API. With a body it is a merge patch, which stands for the colleague. */
async function request(page: Page, object: string, patch?: object, query = "") {
  const { ok, body } = await page.evaluate(
    async ([url, body]) => {
      const headers = { "Content-Type": "application/merge-patch+json" };
      const response = await fetch(url, body ? { method: "PATCH", headers, body } : {});
      return { ok: response.ok, body: await response.json() };
    },
    [`/v1/${object}${query}`, patch && JSON.stringify(patch)] as const,
  );
  expect(ok, body.detail).toBe(true);
  const { name, labels, uid } = body.metadata;
  return { name, labels, uid, spec: body.spec };
}

async function open(page: Page, { path, opener: [name, item] }: Pick<Change, "path" | "opener">) {
  await visit(page, path);
  await (item ? choose(page, name, item) : button(page, name).first().click());
}

/** The result has to be that of the same two changes as patches. */
async function saveBesideColleague(page: Page, change: Change) {
  await open(page, change);
  const { uid } = await request(page, change.object, change.colleague);
  const expected = await request(page, change.object, change.result, "?dry_run=true");
  expect(expected).not.toEqual(await request(page, change.object));
  await (typeof change.input === "function" ? change.input(page) : fill(page, change.input));
  await submit(page);
  await expect(page.locator("form")).toHaveCount(0);
  expect(await request(page, change.object.replace(/\/.*/, `/${uid}`))).toEqual(expected);
}

/** The components that render an `EditDialog` or an `EditVmDialog`. */
function editForms(): string[] {
  const files = readdirSync("src", { recursive: true, encoding: "utf8" }).filter((file) => file.endsWith(".tsx"));
  return files.flatMap((file) => {
    const declarations = readFileSync(`src/${file}`, "utf8").split(/^(?:export )?(?:default )?(?:function|const) /m);
    return declarations.flatMap((text) =>
      [...text.matchAll(/<Edit(Vm)?Dialog\b/g)].map(() => /\w+/.exec(text)?.[0] ?? file),
    );
  });
}

test("no form changes what its user did not touch", async ({ page }) => {
  expect([...editForms(), "Yaml"].sort(), "every edit form needs a case in edits.ts").toEqual(
    Object.keys(EDITS).sort(),
  );
  addUser("admin", "admin");
  apply(OBJECTS);
  await logIn(page, "admin");

  await test.step("a pool shows every schedule with its next run", async () => {
    await visit(page, "/pools/nas");
    await expect(row(page, "default")).toContainText("every 4 h from 00:00 UTC");
    for (const name of ["default", "weekly"]) await expect(row(page, name).locator("time")).toBeVisible();
  });

  await test.step("a new VM gets the network default", async () => {
    await visit(page, "/create");
    await expect(page.getByLabel("Network", { exact: true })).toHaveValue("default");
  });

  await test.step("a change of the same field is refused", async () => {
    await open(page, EDITS.EditMachine);
    const theirs = await request(page, "vms/web", { spec: { mem_mib: 1539 } });
    await fill(page, { Memory: "2G", vCPUs: "3" });
    await send(page);
    await expect(page.getByRole("alert")).toContainText("Somebody else has changed spec.mem_mib to 1539");
    await expect(page.getByLabel("Memory", { exact: true })).toBeFocused();
    expect(await request(page, "vms/web")).toEqual(theirs);
    await button(page, "Cancel").click();
    expect(theirs.labels).toEqual(LABELS);
  });

  for (const [name, change] of Object.entries(LIST_CHANGES))
    await test.step(name, () => saveBesideColleague(page, change));

  for (const [name, change] of Object.entries(EDITS)) {
    await test.step(name, async () => {
      const stored = await request(page, change.object);
      await open(page, change);
      await submit(page);
      await expect(page.locator("form")).toHaveCount(0);
      expect(await request(page, change.object)).toEqual(stored);
      await saveBesideColleague(page, change);
    });
  }
});

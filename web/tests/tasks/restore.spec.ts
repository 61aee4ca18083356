// The cluster was just restored from a backup that lacks the guests `first` and `second`.

import { expect } from "@playwright/test";
import { row, test, visit } from "../browser";
import { json } from "../cluster";
import { asAdmin, complete } from "./admin";

test.beforeEach(asAdmin);

test("all newer guests are adopted at once", async ({ page }) => {
  await visit(page, "/adopt");
  for (const name of ["first", "second"]) await expect(row(page, name)).toContainText("Running");
  await complete(page, "Adopt all after restore");
  await expect(page.getByText("No unmanaged guests")).toBeVisible();
  for (const name of ["first", "second"]) await expect.poll(() => json(`vm show ${name}`).status.phase).toBe("Running");
});

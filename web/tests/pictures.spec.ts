// Takes a picture of every page, wide and narrow, light and dark, and checks each for overflow. axe checks the
// dark ones, which the main path leaves out.

import { expect } from "@playwright/test";
import { expectAccessible, logIn, pages, test, visit } from "./browser";
import { dunlin } from "./cluster";
import { fillCluster } from "./demo";

const HOSTS = Number(process.env.HOSTS);
const SIZES = { wide: { width: 1360, height: 860 }, narrow: { width: 390, height: 844 } };

test.beforeAll(async () => {
  test.setTimeout(900_000);
  if (!dunlin("vm list").includes("gateway")) await fillCluster(HOSTS);
});

for (const [size, viewport] of Object.entries(SIZES)) {
  for (const colorScheme of ["light", "dark"] as const) {
    test(`${size} and ${colorScheme}`, async ({ page }) => {
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme });
      await logIn(page, "admin");
      for (const path of pages("gateway", "host-1", "nas")) {
        await visit(page, path);
        if (colorScheme === "dark") await expectAccessible(page);
        expect
          .soft(await page.evaluate("document.documentElement.scrollWidth"), path)
          .toBeLessThanOrEqual(viewport.width);
        await page.screenshot({
          path: `../target/portal/${HOSTS}-${size}-${colorScheme}/${path.slice(1).replace(/\W/g, "-") || "overview"}.png`,
        });
      }
    });
  }
}

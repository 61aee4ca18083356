// The manual as a controller serves it. Like every page, it may load nothing from another host, and run no inline script.

import { expect } from "@playwright/test";
import { link, logIn, test } from "./browser";
import { addUser, dunlin, endpoint } from "./cluster";

test("the portal links to the manual's page about its own", async ({ page }) => {
  addUser("admin", "admin");
  await logIn(page, "admin", "/networking");
  const opened = page.waitForEvent("popup");
  await link(page, "Manual").click();
  await expect((await opened).locator("h1")).toContainText("Networks");
});

test("it is searched without a login", async ({ page }) => {
  await page.goto(`${endpoint()}/docs`);
  await expect(async () => {
    await page.getByRole("button", { name: "Search" }).click({ timeout: 1_000 });
    await page.getByRole("searchbox").fill("refill empty hosts", { timeout: 1_000 });
  }).toPass();
  await page.locator("a.result[href$='#refill-empty-hosts']").click();
  await expect(page.locator("#refill-empty-hosts")).toBeInViewport();
});

test("a page that an older release names is found, in the browser and on the command line", async ({ page }) => {
  await page.setViewportSize({ width: 390, height: 800 });
  await page.goto(`${endpoint()}/docs/operating.md`);
  await page.locator("main").getByRole("link", { name: "Upgrades" }).click();
  await expect(page).toHaveURL(/upgrade-and-backup\.html$/);
  expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBeLessThanOrEqual(390);
  expect(dunlin("manual docs/operating.md")).toContain("# Operating a cluster");
  expect(dunlin("manual")).toMatch(/^ {2}networks +Networks$/m);
});

test("a typed address leads to its page, or to one that leads on", async ({ page }) => {
  await page.goto(`${endpoint()}/docs/Networks/`);
  await expect(page.locator("h1")).toContainText("Networks");
  const missing = await page.request.get(`${endpoint()}/docs/no-such-page`, { headers: { accept: "text/html" } });
  expect([missing.status(), missing.headers()["content-type"]]).toEqual([404, "text/html; charset=utf-8"]);
});

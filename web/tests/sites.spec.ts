// Two clusters behind one `dunlin portal`: the switch between them, and the recovery plan of the second.

import { expect, type Page } from "@playwright/test";
import { button, choose, expectAccessible, fill, row, submit, test, visit } from "./browser";
import { dunlin, json, portal } from "./cluster";

/** A forecast first exchanges the records of the sites through the pool. */
const FORECAST_MS = 15_000;

const picker = (page: Page) => page.getByLabel("Cluster", { exact: true });

async function switchTo(page: Page, name: string) {
  await picker(page).selectOption(name);
  await page.waitForURL((url) => url.pathname === "/");
  await expect(picker(page)).toHaveValue(name);
}

test("an admin keeps a recovery plan at the second site", async ({ page, context }) => {
  dunlin("vm create web --driver test --mem-mib 64 --disk empty=1,pool=nas --start --wait");
  const { link, stop } = await portal();
  await page.goto(link);
  const second = await context.newPage();

  await test.step("each tab stays with its cluster", async () => {
    await second.goto(new URL("/vms", link).href);
    await switchTo(second, "west");
    await visit(page, "/pools/nas");
    await button(page, "Edit pool").click();
    await submit(page, { "Allow failovers": true });
    expect(json("pool show nas").spec.failover).toBe(true);
    // As from a page that an earlier command has served on this port.
    const stale = await page.request.delete(new URL("/v1/vms/web", link).href, {
      headers: { "dunlin-context": "west" },
    });
    expect(await stale.text()).toContain("belongs to another cluster");
  });

  await test.step("a schedule in minutes", async () => {
    await button(page, "Add schedule").first().click();
    await submit(page, { "Interval, minutes": "5" });
    await expect(row(page, "default")).toContainText("every 5 min");
  });

  await test.step("a plan and its forecast", async () => {
    dunlin(`--context west pool create nas --path ${json("pool show nas").spec.path} --follow`);
    dunlin("--context west pool set nas --failover on");
    await second.getByRole("link", { name: "Recovery plans" }).click();
    await button(second, "Add plan").click();
    await submit(second, { Name: "east", "Tolerated loss, minutes": "15", "Pool map": "nas=local" });
    expect(json("--context west site show east").spec).toMatchObject({ rpo_min: 15, pools: { nas: "local" } });
    // The first site's list of VMs takes a moment to arrive.
    await expect(async () => {
      await second.reload();
      await button(second, "Forecast").click();
      await submit(second);
      await expect(row(second, "web")).toBeVisible({ timeout: FORECAST_MS });
    }).toPass({ timeout: 6 * FORECAST_MS });
    await expectAccessible(second);
    await button(second, "Fail over").click();
    await fill(second, { How: "forced" });
    await expect(second.getByText("only cut off")).toBeVisible();
    await button(second, "Cancel").click();
    await choose(second, "More actions", "Delete");
    await submit(second);
    expect(json("site list --all-contexts").items).toEqual([]);
  });

  await test.step("a lost cluster leaves the way to the other", async () => {
    process.kill(Number(process.env.SECOND_CONTROLLER), "SIGKILL");
    await expect(second.getByText("The connection to the controller is lost")).toBeVisible();
    await picker(page).selectOption("west");
    await expect(page.getByText("no controller of west can be reached")).toBeVisible();
    await expect(picker(page)).toHaveValue("local");
    await second.reload();
    await second.getByRole("link", { name: "local" }).click();
    await expect(picker(second)).toHaveValue("local");
  });
  stop();
});

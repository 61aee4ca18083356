// Alarms, advice and timed actions, on simulated hosts.

import { expect } from "@playwright/test";
import { button, choose, fill, link, logIn, row, send, submit, test, visit } from "../browser";
import { addUser, dunlin, json } from "../cluster";
import { asAdmin, complete, review, startVm } from "./admin";
import { pending, stopAll, vmOf } from "./guests";

test.beforeEach(asAdmin);
test.afterEach(stopAll);

test("alarms fire for admins and members, and are silenced", async ({ page }) => {
  dunlin("project create farm");
  addUser("farmer", "operator", "farm");
  dunlin("vm create plough --driver test");
  startVm("plough", "--project farm --label app=plough --sim-cpu-percent 90");
  const condition = { Measure: "CPU use", "Threshold, %": "50", "Lasting for": "10 s" };
  const problems = page.locator(".problem", { hasText: "CPU use at 50 % or more for 10 s" });
  await link(page, "Alarms").click();
  await expect(row(page, "host-cpu-pressure")).toContainText("CPU pressure at 60 % or more for 15 min");
  await complete(page, "Add alarm", { Name: "hot", ...condition, "Only with these labels": "app=plough" });

  await logIn(page, "farmer", "/alarms");
  await complete(page, "Add alarm", { Name: "mine", ...condition });
  await expect(page.locator("tbody tr")).toHaveText([/^mineFiring.*plough/]);
  await link(page, "Overview").click();
  await expect(problems).toHaveCount(1);
  await review(page, "alarm of a member");
  await complete(page, "Silence", { For: "30m" });
  await expect(problems).toHaveCount(0);

  await logIn(page, "admin", "/alarms");
  await expect(row(page, "hot")).toContainText("Firing");
  await expect(row(page, "mine")).toContainText("Silenced");
  await review(page, "alarms");
  await choose(page, "Actions for mine", "End silence");
  await expect(row(page, "mine")).toContainText("Firing");
  await visit(page, "/");
  await expect(problems).toHaveText([/Alarm hot/, /Alarm mine/]);
  await review(page, "alarms in the overview");
  await problems.last().getByRole("link", { name: "plough" }).click();
  await expect(page.locator("h1")).toHaveText("farm.plough");
  await visit(page, "/settings/health");
  await complete(page, "Silence");
  expect(json("alarm show hot").spec.silenced_until).toBeDefined();
  await visit(page, "/alarms");
  await complete(page, ["Actions for hot", "Delete"]);
  await expect(row(page, "hot")).toHaveCount(0);
});

test("advice resizes a VM, and shuts an idle one down", async ({ page }) => {
  const names = ["roomy", "sleepy"];
  for (const name of names) startVm(name, "--cpus 4 --mem-mib 512");
  await link(page, "Planning").click();
  await expect(page.getByText("Too little history", { exact: true })).toBeVisible();
  await review(page, "too little history");

  // Advice needs days of history.
  const [roomy, sleepy] = names.map((name) => {
    return { name, uid: vmOf(name).metadata.uid, project: "default", cpus: 4, mem_mib: 512 };
  });
  const vms = [
    { ...roomy, verdict: "too_large", advised_cpus: 2, advised_mem_mib: 256, evidence: "its peak was 0.9 CPUs" },
    { ...sleepy, verdict: "idle", evidence: "it has used under 1 % of a CPU for 14 days" },
  ];
  const trends = [{ resource: "space", pool: "nas", used: 900, capacity: 1024, verdict: "full in 12 days" }];
  const advice = { vms, trends, more_vms: 0, judged_vms: 5, unjudged_vms: 1, days_min: 7 };
  await page.route("**/v1/advice", (route) => route.fulfill({ json: advice }));
  await page.reload();
  await expect(row(page, "nas")).toContainText("Full in 12 days");
  await expect(row(page, "roomy")).toContainText("4 → 2 vCPUs, 512 MiB → 256 MiB");
  await review(page, "advice");
  await button(page, "Resize").click();
  await expect(page.getByText("roomy gets its new size at its next start")).toBeVisible();
  await complete(page, "Shut down");
  await expect.poll(() => vmOf("sleepy").status.phase).toBe("Stopped");
  await link(page, "roomy").click();
  await expect(pending(page)).toHaveCount(2);
});

test("a timed action runs, shows what it skipped, and is paused", async ({ page }) => {
  for (const name of ["ticking", "frozen"]) startVm(name, "--label env=timed");
  dunlin("vm pause frozen --wait");
  await link(page, "Timed actions").click();
  await button(page, "Add timed action").click();
  await fill(page, { Name: "often", Action: "Shut VMs down", "VMs with these labels": "env=timed" });
  await expect(page.getByText("Matches 2 VMs")).toBeVisible();
  await submit(page, { "Interval, minutes": "1" });
  await button(page, "Add timed action").click();
  await fill(page, { Name: "nightly", For: "One VM", VM: "ticking", "Snapshots to keep": "32" });
  await review(page, "Add a timed action");
  await send(page);
  await expect(page.getByLabel("Snapshots to keep")).toBeFocused();
  await submit(page, { "Snapshots to keep": "2" });
  await expect(row(page, "nightly")).toContainText("keeping 2daily at 02:00");
  await expect(row(page, "often")).toContainText(/1 VM done, 1 skipped.*frozen: It is paused/);
  await choose(page, "Actions for often", "Pause");
  await expect(row(page, "often")).toContainText("Paused");
  await review(page, "Timed actions");
  await choose(page, "Actions for often", "Last runs");
  await review(page, "Last runs");
  await button(page, "Close").click();
  await complete(page, ["Actions for often", "Edit"], { "Interval, minutes": "" });
  await choose(page, "Actions for often", "Resume");
  await expect(row(page, "often")).not.toContainText("Paused");
  for (const name of ["often", "nightly"]) await complete(page, [`Actions for ${name}`, "Delete"]);
  await expect(page.getByText("No timed actions")).toBeVisible();
  dunlin("vm destroy frozen --wait");
});

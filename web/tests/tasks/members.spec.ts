// What members of a project do with their VMs, on simulated hosts.

import { expect } from "@playwright/test";
import { button, choose, fill, link, logIn, row, send, state, submit, test, visit } from "../browser";
import { addUser, dunlin, json } from "../cluster";
import { asAdmin, complete, review, startVm } from "./admin";
import { createVm, importBootImage, stopAll, vmOf } from "./guests";

test.beforeEach(asAdmin);
test.afterEach(stopAll);

test("a member of one project is not asked for it", async ({ page }) => {
  importBootImage();
  dunlin("project create shop");
  addUser("member", "operator", "shop");
  await logIn(page, "member");
  await visit(page, "/create?source=boot");
  await expect(page.locator("form").getByLabel("Project")).toHaveCount(0);
  await page.getByText("More options").click();
  await fill(page, { Name: "till", Driver: "test" });
  await send(page);
  await expect(state(page)).toHaveText("Running");
  await link(page, "Firewall").click();
  await complete(page, "Add rule", { Ports: "22" });
  await link(page, "Hardware").click();
  await complete(page, "Edit firmware and devices", { Watchdog: true });
  expect(json("vm list --field-selector spec.project=shop").items).toMatchObject([
    { spec: { next: { watchdog: true }, nics: [{ groups: [expect.stringMatching(/till$/)] }] } },
  ]);
});

test("a member's names and rules stay within the project", async ({ page }) => {
  importBootImage();
  dunlin("project create bank");
  addUser("teller", "operator", "bank");
  startVm("twin");
  dunlin("sg create twin");
  await logIn(page, "teller");
  await visit(page, "/create?source=boot");
  await page.getByText("More options").click();
  await createVm(page, { Name: "twin", Driver: "test" });
  await complete(page, "Add rule", { "Relative to": "VMs with a label", Label: "app=db" });
  await link(page, "Firewall").click();
  await complete(page, "Add rule", { Ports: "22" });
  await expect(row(page, "tcp/22")).toContainText("twin");
  await visit(page, "/rules");
  await expect(row(page, "app=db")).toContainText("Its project");
  await review(page, "rules of a member");
  expect(vmOf("bank.twin").spec).toMatchObject({
    placement: { project_only: true },
    nics: [{ groups: ["twin"] }],
  });

  await logIn(page, "admin", "/vms/bank.twin");
  await complete(page, "Choose hosts", { "Its affinity rules match only VMs of its project": false });
  expect(vmOf("bank.twin").spec.placement.project_only).toBeUndefined();
  await link(page, "Firewall").click();
  await expect(row(page, "tcp/22")).toBeVisible();
  await complete(page, "Add rule", { Ports: "80" });
  expect([json("sg show bank.twin").spec.rules.length, json("sg show twin").spec.rules]).toEqual([2, undefined]);
  await complete(page, ["More actions", "Rename"], { Name: "vault" });
  await expect(page).toHaveURL(/vms\/vault$/);
});

test("the address of a member's VM means the same VM to an admin", async ({ page }) => {
  dunlin("project create mill");
  addUser("miller", "operator", "mill");
  dunlin("vm create wheel --driver test");
  dunlin("vm create wheel --driver test --project mill");
  await logIn(page, "miller", "/vms/wheel/hardware");
  await expect(page).toHaveURL(new RegExp(`${vmOf("mill/wheel").metadata.uid}/hardware`));
  await expect(page.locator("h1")).toHaveText("wheel");
  await logIn(page, "admin", new URL(page.url()).pathname);
  await expect(page.locator("h1")).toHaveText("mill.wheel");
});

test("a member sets, moves and removes the expiry of a VM", async ({ page }) => {
  dunlin("project create class");
  addUser("teacher", "operator", "class");
  for (const flags of ["", " --project class"]) dunlin(`vm create lesson --driver test${flags}`);
  const inDays = (days: number) => new Date(Date.now() + days * 86_400_000).toISOString().slice(0, 16);
  const expiries = () => json("timed-action list --field-selector spec.action=expire").items;
  const fact = page.locator(".facts > div", { hasText: "Expiry" });
  await logIn(page, "teacher", "/vms/lesson");
  await choose(page, "More actions", "Set expiry");
  await fill(page, { Expires: inDays(-2) });
  await send(page);
  await expect(page.getByRole("alert")).toContainText("Has passed");
  await submit(page, { Expires: inDays(30) });
  await expect(fact).toContainText("not deleted");
  expect(expiries()[0].spec.delete_after_s).toBeUndefined();
  await complete(page, ["More actions", "Set expiry"], {
    Expires: inDays(2),
    Then: "delete",
    "Delete it after": "14 d",
  });
  await expect(fact).toContainText("deleted if it stays off for 14 d");
  await review(page, "VM with an expiry");
  await link(page, "Timed actions").click();
  await expect(row(page, "lesson")).toContainText("Warned");
  await review(page, "Expiry among timed actions");

  await logIn(page, "admin", "/vms/class.lesson/events");
  await expect(page.getByText("expires soon")).toBeVisible();
  await review(page, "Warning of an expiry");
  await button(page, "Set expiry").click();
  await submit(page, { Then: "never" });
  expect(expiries()).toEqual([]);
});

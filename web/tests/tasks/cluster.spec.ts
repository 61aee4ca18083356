// An admin's everyday tasks with the cluster's settings, access and logs.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { button, link, logIn, row, state, submit, test, visit } from "../browser";
import { CLUSTER, DUNLIN, dunlin, json, PASSWORD } from "../cluster";
import { apply } from "../demo";
import { asAdmin, complete, downloaded, review, startVm } from "./admin";
import { mailServer } from "./mocks";

test.beforeEach(asAdmin);

test.use({ timezoneId: "UTC" });

test("task 17: notifications by mail", async ({ page }) => {
  const { address, mails } = await mailServer();
  await visit(page, "/settings/notifications");
  await complete(page, "Add notifier", {
    Name: "ops",
    Server: address,
    From: "dunlin@example.org",
    To: "ops@example.org",
  });
  await expect.poll(() => mails[0]).toContain("ops@example.org");
  await complete(page, ["Actions for ops", "Edit"], {
    To: "oncall@example.org",
    Project: "default",
    "Also send these events": "VmCreated",
  });
  expect(json("notifier show ops").spec).toMatchObject({ project: "default", reasons: ["VmCreated"] });
  startVm("announced");
  await expect.poll(() => mails.find((mail) => mail.includes("announced"))).toContain("oncall@example.org");
  await review(page, "Notifiers");
});

test("task 18: a user with a role in a project", async ({ page }) => {
  await visit(page, "/access/projects");
  await complete(page, "Create project", {
    Name: "shop",
    Memory: "8",
    "Storage in nas": "100",
    "Storage in local": "0",
    "Highest HA priority": "70",
    "Taints that VMs may tolerate": "gpu=yes",
  });
  expect(json("project show shop").spec.quota).toEqual({ mem_mib: 8192, pools_mib: { nas: 102_400, local: 0 } });
  expect(json("project show shop").spec.grants).toMatchObject({ ha_priority_max: 70, taints: { gpu: "yes" } });
  await link(page, "Users").click();
  await complete(page, "Create user", { Name: "dev", Password: PASSWORD });
  await link(page, "Bindings").click();
  await complete(page, "Grant role", { Role: "viewer", "In project": "shop", "To users": "dev" });
  await complete(page, ["Actions for shop-dev", "Edit"], { Role: "operator" });
  expect(json("binding show shop-dev").spec).toMatchObject({ role: "operator", project: "shop", users: ["dev"] });
  await logIn(page, "dev");
  await expect(page.locator(".meter", { hasText: "Storage in nas" })).toContainText("of 100 GiB");
  await review(page, "Quotas");
});

test("task 21: an API token", async ({ page }) => {
  await visit(page, "/access/tokens");
  await complete(page, "Create token", { Name: "ci", "Only these roles": "viewer" });
  const env = { ...process.env, DUNLIN_API_TOKEN: await page.locator(".snippet code").innerText() };
  const run = (...words: string[]) => execFileSync(DUNLIN, words, { env, encoding: "utf8", stdio: "pipe" });
  expect(run("whoami")).toContain("admin");
  expect(() => run("project", "create", "mine")).toThrow("forbidden");
  await button(page, "Close").click();
  await complete(page, ["Actions for ci", "Delete"]);
  expect(() => run("whoami")).toThrow("unauthenticated");
});

test("a floating address is reserved and given up", async ({ page }) => {
  dunlin("cluster set --floating-range 192.0.2.50-192.0.2.59");
  await visit(page, "/networking/floating");
  await complete(page, "Reserve address", { Name: "www" });
  await expect(row(page, "www")).toContainText("192.0.2.50");
  await complete(page, ["Actions for www", "Delete"]);
  expect(json("floating-address list").items).toEqual([]);
});

test("task 30: who did what", async ({ page }) => {
  apply(
    Array.from({ length: 110 }, (_, index) => ({ kind: "SecurityGroup", metadata: { name: `g${index}` }, spec: {} })),
  );
  startVm("db", "--mem-mib 2048");
  dunlin("vm migrate db --wait");
  dunlin("vm power-off db --wait");
  expect(() => dunlin("project create default")).toThrow();
  await visit(page, "/activity/events");
  await expect(page.getByText("VM db was created with 1 vCPU and 2 GiB")).toBeVisible();
  await review(page, "Events");
  await link(page, "Audit log").click();
  const [{ at }, rows] = [json("audit list --verb power-off"), page.locator("tbody tr")];
  await expect(row(page, "Powered off VM db")).toContainText(at.slice(0, 19).replace("T", " "));
  await review(page, "Audit");
  await button(page, "Next page").click();
  await expect(row(page, "Created pool nas")).toBeVisible();

  const exported = await downloaded(page, () => button(page, "Export").click());
  dunlin(`audit export ${CLUSTER}/audit.jsonl`);
  expect(exported.toString()).toBe(readFileSync(`${CLUSTER}/audit.jsonl`, "utf8").replace(/,"hash":"\w+"/g, ""));

  await page.getByLabel("Outcome").selectOption("Already exists");
  await expect(rows).toHaveText([/Tried to create project default/]);
  await page.getByLabel("Outcome").selectOption("");
  await page.getByLabel("Action").selectOption("Power off");
  await page.getByLabel("From").fill(at.slice(0, 10));
  await expect(page.getByText("oldest first")).toBeVisible();
  await expect(rows).toHaveText([/Powered off VM db/]);
  await page.getByLabel("To", { exact: true }).fill("2020-01-01");
  await expect(page.getByText("No entries match")).toBeVisible();
  await button(page, "Verify").click();
  await expect(page.getByText("the log is intact")).toHaveCount(json("cluster show").status.controllers.length);
  await review(page, "Verify audit");
});

test("task 30: where the load is", async ({ page }) => {
  startVm("busy", "--cpus 4 --sim-cpu-percent 300");
  await expect(page.locator("section", { hasText: "Busiest VMs" }).locator("li").first()).toContainText("busy3 CPU");
  await review(page, "Overview");
  await visit(page, `/hosts/${json("vm show busy").status.host_name}`);
  await expect(page.locator(".charts canvas")).toHaveCount(5);
});

test("suspend high availability, and resume it by the remedy", async ({ page }) => {
  dunlin("pool set nas --trust-locks on");
  startVm("orders", "--disk size=8,pool=nas --ha");
  await link(page, "High availability").click();
  await complete(page, "Edit HA settings", { "Spare hosts": "1", "Lease, seconds": "30" });
  await complete(page, "Suspend HA", { "Resume automatically after": "12 h" });
  await expect(state(page)).toHaveText("Suspended");
  const { spare_hosts, ha } = json("cluster show").spec;
  expect([spare_hosts, Math.round((Date.parse(ha.suspended_until) - Date.now()) / 3_600_000)]).toEqual([1, 12]);
  await review(page, "Suspended");
  await visit(page, "/settings/health");
  await page.locator(".problem").getByRole("button", { name: "Resume HA" }).first().click();
  await expect.poll(() => json("cluster show").spec.ha).toEqual({ lease_s: 30 });
});

test("policies, baseline, upgrade and backup of the cluster", async ({ page }) => {
  await link(page, "Settings").click();
  await complete(page, "Edit", {
    Aggressiveness: "4",
    "Encrypt migrations": false,
    "Score weights": "load=20",
    "Disabled filters": "Numa",
  });
  await complete(page, "Set CPU baseline", { "CPU model": "x86-64-v2" });
  expect(json("cluster show").spec).toMatchObject({
    balance: { level: 4 },
    migration_tls: "off",
    weights: { load: 20 },
    without: ["Numa"],
    cpu_baseline: "x86-64-v2",
  });
  await complete(page, "Edit isolation", { "Count everything in quotas": false });
  const { placement_limits, full_quotas = false } = json("cluster show").spec.isolation;
  expect([placement_limits, full_quotas]).toEqual([true, false]);
  await review(page, "Settings");
  await complete(page, "Raise feature level");
  await expect(page.locator(".toasts")).toContainText(dunlin("cluster upgrade").trim(), { ignoreCase: true });
  const backup = await downloaded(page, () => complete(page, "Back up cluster"));
  dunlin(`backup ${CLUSTER}/state`);
  expect(backup.subarray(0, 8)).toEqual(readFileSync(`${CLUSTER}/state`).subarray(0, 8));
  expect(backup.includes(json("cluster show").metadata.uid)).toBe(true);
});

test("acknowledge a warning, schedule backups, adopt defaults and collect a support bundle", async ({ page }) => {
  startVm("unsaved");
  dunlin("cluster set --strict-passwords off");
  await visit(page, "/settings/health");
  await page
    .locator(".problem", { hasText: "does not back itself up" })
    .getByRole("button", { name: "Acknowledge" })
    .click();
  await submit(page);
  await expect(page.locator(".problem", { hasText: "acknowledged: does not back itself up" })).toBeVisible();
  await visit(page, "/settings");
  await button(page, "Schedule backups").click();
  await page.getByLabel("Storage pool").selectOption("nas");
  await submit(page, { "I have stored the key outside the cluster": true });
  await expect.poll(() => json("cluster show").status.backups?.length).toBe(1);
  await complete(page, "Adopt new defaults");
  expect(json("cluster show").spec.login.strict_passwords).toBe(true);
  await complete(page, "Correct the time");
  await expect(page.locator(".toasts")).toContainText("agrees with the leader's clock");
  const bundle = await downloaded(page, () => complete(page, "Support bundle"));
  expect(JSON.parse(bundle.toString()).support_bundle).toBe(1);
});

test("change a network", async ({ page }) => {
  dunlin("network create blue --subnet 10.90.0.0/24");
  await visit(page, "/networks/blue");
  await complete(page, ["More actions", "Edit"], { Isolated: true, "DNS servers": "10.90.0.53" });
  expect(json("network show blue").spec).toMatchObject({ isolated: true, dns: ["10.90.0.53"] });
});

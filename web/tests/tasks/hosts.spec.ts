// An admin's everyday tasks with hosts.

import { execFileSync, spawn } from "node:child_process";
import { expect } from "@playwright/test";
import { button, choose, expectAccessible, fill, link, row, send, state, submit, test, visit } from "../browser";
import { CLUSTER, DUNLIN, dunlin, endpoint, json, PASSWORD } from "../cluster";
import { asAdmin, complete, review, startVm } from "./admin";
import { redfishBmc } from "./mocks";

test.beforeEach(asAdmin);

/** Starts the agent of one more host, and returns what ends it as a power cut would. */
async function addHost(name: string) {
  // With the address of the controller, its power could not be cut.
  const flags = `--name ${name} --address 127.0.0.99 --data-dir ${CLUSTER}/${name}/data --driver test --no-managed-networks --controller ${endpoint()}`;
  const env = { ...process.env, DUNLIN_TOKEN: dunlin("token create").trim() };
  const agent = spawn(DUNLIN, ["agent", ...flags.split(" ")], { env, stdio: "ignore" });
  await expect.poll(() => dunlin("host list --field-selector status.phase=Up")).toContain(name);
  return () => agent.kill("SIGKILL");
}

test("task 13: drain a host, and bring it back", async ({ page }) => {
  startVm("web");
  const host = json("vm show web").status.host_name;
  await visit(page, `/hosts/${host}`);
  await complete(page, "Drain");
  await expect.poll(() => json("task list").items[0].status.phase).toBe("Succeeded");
  expect(json("vm show web").status.host_name).not.toBe(host);
  await button(page, "Uncordon").click();
  await expect(state(page)).toHaveText("Up");
  expect(json(`host show ${host}`).spec.cordoned).toBe(false);
});

test("how many more VMs fit", async ({ page }) => {
  await visit(page, "/hosts");
  await button(page, "Capacity").click();
  await fill(page, { vCPUs: "4", Memory: "16", Driver: "test" });
  await send(page);
  const { fits } = json("cluster capacity --cpus 4 --mem-mib 16384");
  await expect(page.getByText(`Room for ${fits} more VMs with 4 vCPUs and 16 GiB`)).toBeVisible();
  await review(page, "Capacity");
});

test("self-test", async ({ page }) => {
  await visit(page, "/hosts?view=selftest");
  await button(page, "Run a self-test").click();
  await fill(page, { "Host for a drill of high availability": "host-9" });
  await page.getByRole("dialog").getByRole("button", { name: "Start" }).click();
  await expect(page.getByRole("dialog")).toContainText("There is no host host-9");
  await fill(page, { "Host for a drill of high availability": "" });
  await submit(page);
  await expect(page.getByRole("group", { name: "Steps" })).toContainText("Its guests are simulated");
  await expectAccessible(page);
});

test("a replay shows scenarios beside the cluster as it is", async ({ page }) => {
  const scenario = (number: number) => page.getByRole("group", { name: `Scenario ${number}` });
  await visit(page, "/planning/replay");
  for (let added = 0; added < 2; added++) await button(page, "Add scenario").click();
  await expect(button(page, "Add scenario")).toHaveCount(0);
  await scenario(1).getByLabel("Fewer hosts").fill("1");
  await scenario(3).getByLabel("More VMs, %").fill("900");
  await scenario(3).getByLabel("Balancer").selectOption("Off");
  await button(page, "Remove scenario 2").click();
  await send(page);
  await expect(scenario(2).getByRole("alert")).toContainText("400");
  await scenario(2).getByLabel("More VMs, %").fill("20");
  await review(page, "Replay");

  // The cluster has only seconds of history.
  const at = (hour: number) => new Date(Date.UTC(2026, 0, 1, hour)).toISOString();
  const outcomes = ["as it is", "1 host fewer", "20 % more VMs, balancer off"].map((title, index) => ({
    ...{ title, hosts: 2, vms: 9, unplaced_vms: 0, migrations: 4, ha_checks: 7, ha_failures: index },
    ...{ demand_cpu_s: 3_600_000, unmet_cpu_s: 36_000 * index },
    points: Array.from({ length: 168 }, (_, hour) => ({ at: at(hour), unmet_milli: hour % 24 > 20 ? 900 * index : 0 })),
  }));
  const replay = { from: at(0), until: at(168), step_s: 3_600, outcomes, remarks: ["averages hide short peaks"] };
  await page.route("**/v1/replay", (route) => route.fulfill({ json: replay }));
  const [request] = await Promise.all([page.waitForRequest("**/v1/replay"), send(page)]);
  expect(request.postDataJSON()).toMatchObject({
    span_s: 604_800,
    scenarios: [{}, { fewer_hosts: 1 }, { growth_percent: 20, balance_level: 0 }],
  });
  await expect(row(page, "Unmet demand")).toContainText("None10 CPU hours (1.00 %)20 CPU hours (2.00 %)");
  await expect(page.getByText("Averages hide short peaks")).toBeVisible();
  await expect(page.locator(".chart canvas")).toHaveCount(3);
  await review(page, "Results of a replay");
});

test("task 14: add a host", async ({ page }) => {
  await link(page, "Hosts").click();
  await complete(page, "Add host", { Name: "host-3" });
  const command = await page.locator(".snippet code").innerText();
  const here = `--no-systemd --root ${CLUSTER}/host-3 --port 18400 -- --driver test --no-managed-networks`;
  execFileSync("bash", ["-c", `dunlin() { "$0" "$@"; }; ${command} ${here}`, DUNLIN], { stdio: "ignore" });
  await expect(page.getByText("host-3 has joined.")).toBeVisible();
  expect(json("host show host-3").status.phase).toBe("Up");
});

test("task 23: a host's disks, interfaces and log", async ({ page }) => {
  const details = (part: string) => page.evaluate(async (url) => (await fetch(url)).json(), `/v1/hosts/host-1/${part}`);
  await visit(page, "/hosts/host-1");
  await link(page, "Disks").click();
  await expect(row(page, (await details("disks")).disks[0].name)).toContainText(/\d [KMGT]?i?B/);
  await review(page, "Host disks");
  await link(page, "Interfaces").click();
  await expect(
    page.getByRole("row", { name: `${json("host show host-1").status.capabilities.address}/` }),
  ).toContainText("Up");
  await review(page, "Host interfaces");
  const { log } = await details("log");
  await link(page, "Log").click();
  const lines = page.getByRole("group", { name: "Log lines" });
  await expect(lines).toContainText(log.at(-1));
  await review(page, "Host log");
  await page.getByLabel("Filter lines").fill(log[0].slice(0, 100));
  await expect(lines).toHaveText(log[0]);
});

test("task 24: set a BMC, and power cycle the host", async ({ page }) => {
  const bmc = await redfishBmc(`root:${PASSWORD}`, await addHost("blade"));
  await visit(page, "/hosts/blade");
  await complete(page, ["Power", "Set BMC"], {
    Address: bmc.url,
    User: "root",
    Password: PASSWORD,
    "Accept any certificate": true,
    "Machine UUID": bmc.uuid,
  });
  await choose(page, "Power", "Test BMC");
  await expect(page.locator(".toasts")).toContainText(/blade: .*\bon\b/);
  await expect(page.getByText(bmc.url)).toContainText("Connected");
  await button(page, "Power").click();
  await review(page, "Host");
  await page.keyboard.press("Escape");
  const expectResets = async (...resets: string[]) => {
    await expect.poll(() => bmc.resets).toEqual(resets);
    await expect.poll(() => json("task list --sort=-created").items[0].status).toMatchObject({ phase: "Succeeded" });
    bmc.resets.length = 0;
  };
  await complete(page, ["Power", "Power cycle"]);
  await expectResets("ForceOff", "On");
  for (const [item, reset] of Object.entries({
    "Shut down": "GracefulShutdown",
    "Power off": "ForceOff",
    Fence: "ForceOff",
  })) {
    await complete(page, ["Power", item]);
    await expectResets(reset);
    await choose(page, "Power", "Power on");
    await expectResets("On");
  }
  await complete(page, ["More actions", "Remove"]);
  expect(dunlin("host list")).not.toContain("blade");
});

test("taints and resources", async ({ page }) => {
  await visit(page, "/hosts/host-1");
  await complete(page, ["More actions", "Edit"], { Taints: "dedicated=db", Resources: "device/gpu = 2" });
  expect(json("host show host-1").spec).toMatchObject({ taints: { dedicated: "db" }, resources: { "device/gpu": 2 } });
  await expect(page.getByText("device/gpu=2")).toBeVisible();
});

test("revoke a host, and remove it by the remedies on the overview", async ({ page }) => {
  const kill = await addHost("stolen");
  startVm("kiosk", "--host stolen");
  // An agent that came back would be turned away, and get other remedies.
  kill();
  await visit(page, "/hosts/stolen");
  await complete(page, ["More actions", "Revoke certificates"]);
  expect(dunlin("get event")).toContain("HostRevoked");
  await expect(state(page)).toHaveText("Down");
  await link(page, "Overview").click();
  const remedy = (name: RegExp) => page.getByRole("button", { name }).first();
  await expect(remedy(/^Confirm power is off/)).toBeVisible();
  await review(page, "Remedies");
  await complete(page, await remedy(/^Confirm power is off/).innerText());
  expect(dunlin("task list")).toContain("confirm-off");
  await complete(page, await remedy(/^Remove/).innerText(), {
    "The machine is permanently off: remove it even if it has VMs": true,
  });
  expect(dunlin("host list")).not.toContain("stolen");
});

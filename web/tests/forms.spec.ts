// Sends every form that the main path leaves out, and checks the result through the command line.

import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { expect, type Page } from "@playwright/test";
import {
  button,
  choose,
  expectAccessible,
  fill,
  link,
  logIn,
  row,
  send,
  settled,
  state,
  submit,
  test,
  visit,
} from "./browser";
import { addUser, CLUSTER, DUNLIN, dunlin, GUEST, json, PASSWORD } from "./cluster";
import { apply, vm } from "./demo";

const KEY = `ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGEhbrnwhnd37TkeSZ5NoE1P/5QNzaEaMJhb+Rox0vBg it's "mine" $(true)`;
const EXPORTED_KEY = `---- BEGIN SSH2 PUBLIC KEY ----\nComment: "desk"\n${KEY.split(" ")[1]}\n---- END SSH2 PUBLIC KEY ----`;

const specOf = (name: string) => json(`vm show ${name}`).spec;

async function open(page: Page, name: string, fields: Parameters<typeof fill>[1]) {
  await button(page, name).first().click();
  await expectAccessible(page);
  await submit(page, fields);
}

async function act(page: Page, menu: string, item: string, fields: Parameters<typeof fill>[1] = {}) {
  await choose(page, menu, item);
  await expectAccessible(page);
  await submit(page, fields);
}

test.beforeAll(() => {
  // After a failure this runs again.
  if (dunlin("user list").includes("admin")) return;
  addUser("admin", "admin");
  dunlin("pool set nas --trust-locks on");
  dunlin(`image import boot ${GUEST}/boot.qcow2`);
  writeFileSync(`${CLUSTER}/setup.iso`, Buffer.alloc(1 << 20, 7));
  dunlin(`image import setup.iso ${CLUSTER}/setup.iso`);
  dunlin("vm create web --mem-mib 128 --disk image=boot,pool=nas --vnc auto --start --wait");
});

test.beforeEach(({ page }) => logIn(page, "admin"));

test("hardware", async ({ page }) => {
  await visit(page, "/vms/web/hardware");
  await open(page, "Edit CPU and memory", { Memory: "0,25 gb" });
  await act(page, "More actions", "Edit notes and labels", {
    Labels: "app = web; tier=front",
    Description: "Not <b>today\nor ever",
  });
  await expect(page.getByText("take effect at the next start")).toBeVisible();
  await open(page, "Add disk", { Size: "16M", "Storage pool": "nas" });
  await act(page, "Actions for vdb", "Grow", { "New size": "32 MiB" });
  await open(page, "Add card", { Model: "e1000e" });
  await open(page, "Add drive", { Image: "setup.iso" });
  expect(json("vm show web")).toMatchObject({
    metadata: { labels: { app: "web", tier: "front" } },
    spec: {
      mem_mib: 256,
      description: "Not <b>today\nor ever",
      disks: [{}, { source: { empty_mib: 32 } }],
      nics: [{ model: "e1000e" }],
      cdroms: [{ medium: { image: "setup.iso" } }],
    },
  });
  await choose(page, "Actions for cd0", "Boot from it once");
  await expect(row(page, "cd0")).toContainText("at the next start");
  await choose(page, "Actions for cd0", "Boot as usual");
  await expect(row(page, "cd0")).not.toContainText("at the next start");
  await choose(page, "Actions for cd0", "Eject");
  await expect(row(page, "cd0")).toContainText("empty");
  await act(page, `Actions for ${specOf("web").nics[0].mac}`, "Remove");
  await act(page, "Power", "Force off");
  await expect(state(page)).toHaveText("Stopped");
  await act(page, "Actions for vdb", "Detach");
  await open(page, "Discard", {});
  await expect(page.getByText("Detached disks")).toBeHidden();
  await visit(page, "/vms/web/yaml");
  await button(page, "Edit").click();
  const editor = page.getByLabel("Labels and spec");
  await submit(page, { "Labels and spec": (await editor.inputValue()).replace("cpus: 1", "cpus: 2") });
  await expect.poll(() => specOf("web").cpus).toBe(2);
  await visit(page, "/vms/web");
  await open(page, "Change high availability", { "Restart on another host when its own fails": true, Priority: "70" });
  expect(specOf("web").ha.priority).toBe(70);
  await open(page, "Change high availability", { "Restart on another host when its own fails": false });
});

test("snapshots, clones and templates", async ({ page }) => {
  await visit(page, "/vms/web/snapshots");
  await open(page, "Take snapshot", { Name: "first" });
  await expect(row(page, "first")).toContainText("Ready");
  await act(page, "Actions for first", "Revert");
  await expect
    .poll(() => json("task list --sort=-created").items[0])
    .toMatchObject({ spec: { act: { revert: {} } }, status: { phase: "Succeeded" } });
  await act(page, "Actions for first", "Delete");
  await expect(page.getByText("No snapshots")).toBeVisible();
  await act(page, "More actions", "Clone", { Name: "twin" });
  await expect.poll(() => dunlin("vm list") + dunlin("snapshot list")).toMatch(/^(?![^]*clone-)[^]*twin/);
  await act(page, "More actions", "Make template", { Name: "golden" });
  await visit(page, "/images/templates");
  await expect(row(page, "golden")).toContainText("2 vCPUs");
});

for (const [from, fields] of Object.entries({
  image: {
    "Disk size": "1G",
    "Storage pool": "nas",
    User: "ops",
    "SSH keys": `# mine\n${KEY}\n\n${EXPORTED_KEY}`,
    "Cloud-init user data": "#cloud-config\npackages: [git]\n",
    "UEFI firmware": true,
    "High availability": true,
  },
  iso: { "Disk size": "64M", Network: "(none)" },
  template: { Memory: "192M" },
})) {
  test(`the command does the same as the form, from ${from}`, async ({ page }) => {
    await visit(page, `/create?from=${from}`);
    await page.getByText("More options").click();
    await fill(page, { Name: `from-${from}`, Labels: "made=here", "Start it now": false, ...fields });
    // The command follows the form by one rendering.
    await settled(page);
    const command = await page.locator(".snippet code").innerText();
    const byCommand = JSON.parse(
      execFileSync("bash", ["-c", `dunlin() { "$0" "$@" --dry-run -o json; }; ${command}`, DUNLIN], {
        encoding: "utf8",
        stdio: "pipe",
      }),
    );
    await send(page);
    await expect(state(page)).toHaveText("Stopped");
    const comparable = ({ metadata, spec }: typeof byCommand) =>
      JSON.parse(JSON.stringify([metadata.labels, spec], (key, value) => (key === "mac" ? undefined : value)));
    expect(comparable(json(`vm show from-${from}`))).toEqual(comparable(byCommand.object));
  });
}

test("search, bulk actions and the palette", async ({ page }) => {
  apply(
    Array.from({ length: 130 }, (_, index) => vm(index, "stopped")).map((one) => ({
      ...one,
      spec: { mem_mib: 16, driver: "test" },
    })),
  );
  await visit(page, "/vms?search=tier");
  await button(page, "Next page").click();
  await expect(page.getByText(/^101–13\d of/)).toBeVisible();
  await page.getByLabel("Search VMs").fill("QUEUE-1 test");
  await expect(page.locator("tbody tr")).toHaveCount(2);
  await page.getByLabel("Select all on this page").check();
  await button(page, "Start").click();
  await expect(page.locator("tbody .status")).toHaveText(["Running", "Running"]);
  await page.getByLabel("Select all on this page").check();
  await act(page, "More for the selected VMs", "Delete");
  await expect(page.getByText("No VMs match")).toBeVisible();
  await page.keyboard.press("Control+k");
  await page.keyboard.type("mail-3");
  await expect(page.getByRole("option", { name: "mail-3: Start" })).toBeVisible();
  await expectAccessible(page);
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await expect.poll(() => specOf("mail-3").power).toBe("running");
});

test("hosts and balancing", async ({ page }) => {
  await visit(page, "/hosts");
  await act(page, "Actions for host-1", "Edit", { Zone: "east", Rack: "r1" });
  await choose(page, "Actions for host-2", "Cordon");
  await expect(row(page, "host-2")).toContainText("Cordoned");
  const busy = { cpus: 10, mem_mib: 16, driver: "test", power: "running", sim: { cpu_percent: 1000 } };
  apply([1, 2].map((number) => ({ kind: "Vm", metadata: { name: `busy-${number}` }, spec: busy })));
  await expect
    .poll(() => json("vm list --search busy").items.map(({ status }: { status: object }) => status))
    .toMatchObject([{ phase: "Running" }, { phase: "Running" }]);
  await choose(page, "Actions for host-2", "Uncordon");
  await expect(async () => {
    await page.goto(new URL("/hosts?view=balance", page.url()).href);
    await settled(page);
    expect(await page.getByRole("button", { name: /^Apply/ }).count()).toBe(1);
  }).toPass({ timeout: 100_000 });
  await expectAccessible(page);
  await page.getByRole("button", { name: /^Apply/ }).click();
  await visit(page, "/activity/migrations");
  await expect(row(page, "balance").first()).toContainText("Moved");
});

test("maintenance", async ({ page }) => {
  const program = `#!/bin/sh\nuntil [ -e ${CLUSTER}/patched ] || [ ! -d ${CLUSTER} ]; do sleep 0.1; done\n`;
  for (const host of ["host-1", "host-2"]) {
    writeFileSync(`${CLUSTER}/${host}/maintain`, program, { mode: 0o700 });
    dunlin(`host uncordon ${host}`);
    dunlin(`host set ${host} --rack r9`);
  }
  for (const { metadata } of json("vm list --field-selector status.phase=Running").items) {
    if (metadata.name !== "web") dunlin(`vm power-off ${metadata.name} --wait`);
  }
  await expect.poll(() => json("host maintain -l rack=r9 --dry-run").obstacles, { timeout: 60_000 }).toEqual([]);
  await visit(page, "/hosts");
  await button(page, "Maintain").click();
  await fill(page, { "Hosts with these labels": "rack=r9" });
  await expect(page.getByRole("group", { name: "Waves" })).toContainText("host-2");
  await expectAccessible(page);
  await submit(page);
  await expect(page.getByText(/host-[12] runs its program/)).toBeVisible({ timeout: 60_000 });
  await button(page, "Pause").click();
  await expect(button(page, "Resume")).toBeVisible();
  writeFileSync(`${CLUSTER}/patched`, "");
  await expect(page.getByText("paused; 1 host maintained")).toBeVisible();
  await button(page, "Resume").click();
  await expect.poll(() => dunlin("task list -o wide"), { timeout: 60_000 }).toContain("2 hosts maintained");
});

test("pools, volumes and images", async ({ page }) => {
  mkdirSync(`${CLUSTER}/second`);
  await visit(page, "/storage");
  await open(page, "Add pool", { Name: "second", Kind: "directory", Path: `${CLUSTER}/second` });
  await act(page, "Actions for second", "Schedule backups", { "VMs with these labels": "backup=daily" });
  expect(json("pool show second").spec.backups).toMatchObject({ vms: "backup=daily", at: "02:00", keep: { daily: 7 } });
  await visit(page, "/storage/volumes");
  await open(page, "Create volume", { Name: "blank", Size: "8M" });
  await open(page, "Upload", { Name: "data", File: `${GUEST}/boot.qcow2` });
  await expect(row(page, "data")).toContainText("Ready");
  await act(page, "Actions for data", "Copy", { Name: "spare" });
  await expect(row(page, "spare")).toContainText("Ready");
  const download = page.waitForEvent("download");
  await choose(page, "Actions for spare", "Download");
  execFileSync("qemu-img", ["compare", `${GUEST}/boot.qcow2`, await (await download).path()]);
  await act(page, "Actions for blank", "Delete");

  const server = createServer((_, response) => response.end(readFileSync(`${GUEST}/disk.qcow2`)));
  // Hosts are in network namespaces, and reach this machine where its controllers listen.
  const { hostname } = new URL(page.url());
  await new Promise<void>((resolve) => server.listen(0, hostname, resolve));
  await visit(page, "/images");
  await open(page, "Import from URL", {
    URL: `http://${hostname}:${(server.address() as AddressInfo).port}/disk`,
    Name: "fetched",
  });
  await open(page, "Upload image", { File: `${GUEST}/boot.vmdk`, Name: "pooled", "Storage pool": "nas" });
  await expect(row(page, "fetched")).toContainText("qcow2");
  await expect(row(page, "pooled")).toContainText("nas");
  server.close();
  await act(page, "Actions for pooled", "Delete");
  expect(dunlin("image list")).not.toContain("pooled");
});

test("networks", async ({ page }) => {
  await visit(page, "/networking");
  await open(page, "Create network", { Name: "blue", Subnet: " 10.90.0.0/24 " });
  await open(page, "Create network", { Name: "lan", Kind: "LAN, on a bridge", Bridge: "br0", VLAN: "20" });
  await link(page, "lan").click();
  await expect(row(page, "host-1")).toContainText("no bridge br0");
  await visit(page, "/networking");
  await act(page, "Actions for lan", "Delete");
  await link(page, "blue").click();
  await button(page, "Check").click();
  await expect(row(page, "host-2")).toContainText("1450");
  await visit(page, "/networking/groups");
  await open(page, "Create group", { Name: "front" });
  await act(page, "Actions for front", "Add rule", { Ports: "443, 80", "Other end": "10.0.0.0/8" });
  await act(page, "Actions for front", "Add rule", { Protocol: "icmp", "Other end": "front" });
  await expect(row(page, "front")).toContainText("icmp from group front");
  await act(page, "Actions for front", "Remove rule", { Rule: "icmp from group front" });
  expect(json("sg show front").spec.rules).toMatchObject([{ ports: "80,443", subnet: "10.0.0.0/8" }]);
  dunlin("vm create shop");
  await visit(page, "/vms/shop/hardware");
  await open(page, "Add card", { Network: "blue", "IPv4 address": "10.90.0.7", front: true });
  await act(page, `Actions for ${specOf("shop").nics[0].mac}`, "Edit", { "Published ports": "8080:80" });
  expect(json("vm show shop").status.ports).toMatchObject([
    { ip: "10.90.0.7", groups: ["front"], publish: ["8080:80/tcp"] },
  ]);
  await act(page, `Actions for ${specOf("shop").nics[0].mac}`, "Edit", { Network: "default" });
  expect(json("vm show shop").status.ports).toMatchObject([{ network: "default", groups: ["front"] }]);
});

test("access and settings", async ({ page }) => {
  await visit(page, "/settings");
  await open(page, "Edit", {
    Balancer: "recommend",
    "Concurrent migrations per host": "3",
    "Hours for automatic moves": "22:00-06:00",
    "Power off idle hosts after, min": "30",
  });
  expect(json("cluster show").spec).toMatchObject({
    balance: { mode: "recommend", hours: "22:00-06:00" },
    migrations_per_host: 3,
    power_saving: { idle_s: 1800, ready_hosts: 1 },
  });
  await visit(page, "/settings/notifications");
  const own = new URL("/healthz", page.url()).href;
  await open(page, "Add notifier", { Name: "hook", By: "Webhook", URL: own, Secret: PASSWORD });
  await act(page, "Actions for hook", "Delete");
  await open(page, "Add notifier", { Name: "phone", By: "Webhook", URL: own, Format: "ntfy", Headers: "X-Key: k\n" });
  expect(json("notifier show phone").spec).toMatchObject({
    webhook: { format: "ntfy", headers: { "x-key": "********" } },
  });
  await act(page, "Actions for phone", "Delete");
  await visit(page, "/access/projects");
  await open(page, "Create project", { Name: "lab", VMs: "1" });
  await act(page, "Actions for lab", "Edit", { VMs: "", Memory: "2G" });
  expect(json("project show lab").spec.quota).toEqual({ mem_mib: 2048 });
  await visit(page, "/access/roles");
  await button(page, "Create role").click();
  await page.getByRole("group", { name: "Vm" }).getByLabel("read").check();
  await submit(page, { Name: "looker" });
  await visit(page, "/access");
  await open(page, "Create user", { Name: "intern", Password: "another-password-1" });
  await act(page, "Actions for intern", "Change password", { "New password": PASSWORD, "Repeat it": PASSWORD });
  await visit(page, "/access/bindings");
  await open(page, "Grant role", {
    Role: "looker",
    "In project": "lab",
    "To users": "intern",
  });
  await choose(page, "Account of admin", "Log out");
  await expect(button(page, "Log in")).toBeVisible();

  await logIn(page, "intern");
  await link(page, "Access").click();
  await open(page, "Create token", { Name: "script" });
  const env = { ...process.env, DUNLIN_API_TOKEN: await page.locator(".snippet code").innerText() };
  expect(execFileSync(DUNLIN, ["whoami"], { env, encoding: "utf8" })).toContain("intern");
});

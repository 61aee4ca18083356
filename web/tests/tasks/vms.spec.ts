// Everyday tasks with VMs, on simulated hosts.

import { createHash } from "node:crypto";
import { writeFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { button, choose, fill, link, row, send, state, submit, test, visit } from "../browser";
import { CLUSTER, dunlin, json } from "../cluster";
import { asAdmin, complete, review, startVm } from "./admin";
import { createVm, importBootImage, pending, reboot, stopAll, vmOf } from "./guests";
import { webServer } from "./mocks";

test.beforeEach(asAdmin);
test.afterEach(stopAll);

function iso(name: string) {
  writeFileSync(`${CLUSTER}/${name}`, Buffer.alloc(1 << 20, name));
  return `${CLUSTER}/${name}`;
}

test("1: upload an ISO, and start a new VM with it", async ({ page }) => {
  await visit(page, "/images");
  await complete(page, "Upload image", { File: iso("setup.iso") });
  await choose(page, "Actions for setup.iso", "Create VM");
  await createVm(page, { Name: "fresh", "Disk size": "2", Memory: "256m" });
  expect(vmOf("fresh").spec).toMatchObject({
    mem_mib: 256,
    disks: [{ source: { empty_mib: 2048 } }],
    cdroms: [{ medium: { image: "setup.iso" } }],
  });
});

test("2: eject a CD, and change the boot order of a running VM", async ({ page }) => {
  dunlin(`image import rescue.iso ${iso("rescue.iso")}`);
  startVm("booter", "--disk empty=8 --cd cd0=image:rescue.iso --nic network=default");
  await visit(page, "/vms/booter/hardware");
  await button(page, "Boot order").click();
  await button(page, "Move cd0 up").click();
  await submit(page);
  await expect(pending(page)).toHaveText(["Boot order: disk first → CD-ROM first"]);
  await choose(page, "Actions for cd0", "Eject");
  await expect(row(page, "cd0")).toContainText("empty");
  await reboot(page, "booter");
  const { boot, cdroms, nics } = vmOf("booter").spec;
  expect([boot, cdroms]).toEqual(["cdrom", [{ name: "cd0" }]]);

  await button(page, "Boot order").click();
  await page.getByLabel("Network boot").check();
  await button(page, `Move ${nics[0].mac} up`).click();
  await review(page, "boot order");
  await submit(page);
  await expect(page.getByText("cd0, then the network, then vda")).toBeVisible();
  expect(vmOf("booter").spec).toMatchObject({
    cdroms: [{ boot_order: 1 }],
    nics: [{ boot_order: 2 }],
    disks: [{ boot_order: 3 }],
  });
});

test("4: add firewall rules, even for a card with the hypervisor's NAT", async ({ page }) => {
  startVm("guarded", "--nic user");
  await visit(page, "/vms/guarded/firewall");
  await complete(page, "Add rule", { Ports: "22", "Other end": "192.0.2.1" });
  await expect(row(page, "tcp/22")).toContainText("from 192.0.2.1/32");
  await button(page, "Add rule").click();
  await submit(page, { Ports: "80 443" });
  await review(page, "firewall");
  await complete(page, ["Actions for tcp/22 from 192.0.2.1/32", "Remove"]);
  expect(json("sg show guarded").spec.rules).toMatchObject([{ ports: "80,443" }]);
  expect(vmOf("guarded").status.ports).toMatchObject([{ network: "default", groups: ["guarded"] }]);
});

test("5: grow a disk and a volume", async ({ page }) => {
  dunlin("volume create small --pool nas --size 8M");
  startVm("growing", "--disk empty=8 --disk volume=small");
  await visit(page, "/vms/growing/hardware");
  await complete(page, ["Actions for vda", "Grow"], { "New size": "1", Unit: "GiB" });
  await complete(page, ["Actions for vdb", "Grow"], { "New size": "64" });
  await expect(row(page, "vdb")).toContainText("64 MiB");
  expect([vmOf("growing").spec.disks[0].source.empty_mib, json("volume show small").spec.size_mib]).toEqual([1024, 64]);
});

test("7: add vCPUs and memory while the VM runs", async ({ page }) => {
  importBootImage();
  await visit(page, "/create?source=boot");
  await createVm(page, { Name: "elastic", Memory: "256M", "Hot-plug": true });
  const { incarnation } = vmOf("elastic").status;
  await link(page, "Hardware").click();
  await complete(page, "Edit CPU and memory", { vCPUs: "2", Memory: "512" });
  await expect.poll(() => vmOf("elastic").status.pending).toBeUndefined();
  expect(vmOf("elastic")).toMatchObject({ spec: { cpus: 2, mem_mib: 512 }, status: { incarnation } });

  await button(page, "Edit CPU and memory").click();
  await fill(page, { Memory: "2G" });
  await button(page, "Save for the next start").click();
  await expect(pending(page)).toHaveText(["Memory: 512 MiB → 2 GiB"]);
  await button(page, "Discard changes").click();
  await expect.poll(() => vmOf("elastic").spec.mem_mib).toBe(512);
});

test("10: take a snapshot, and roll back", async ({ page }) => {
  startVm("trial", "--disk empty=8");
  await visit(page, "/vms/trial/snapshots");
  await complete(page, "Take snapshot", { Name: "before" });
  await expect(row(page, "before")).toContainText("Ready");
  dunlin("vm set trial --cpus 2");
  await complete(page, ["Actions for before", "Revert"]);
  await expect.poll(() => vmOf("trial")).toMatchObject({ spec: { cpus: 1 }, status: { phase: "Running" } });
});

test("12: migrate a running VM, with limits", async ({ page }) => {
  startVm("mover", "--mem-mib 64");
  const to = vmOf("mover").status.host_name === "host-1" ? "host-2" : "host-1";
  await visit(page, "/vms/mover");
  await choose(page, "More actions", "Migrate");
  await page.getByText("Limits").click();
  await fill(page, {
    "To host": to,
    "Bandwidth, MiB/s": "500",
    "Downtime, ms": "100",
    "If memory changes faster than it is sent": "Give up",
  });
  await review(page, "migrate");
  await submit(page);
  await expect.poll(() => vmOf("mover").status.host_name).toBe(to);
  expect(json("migration list --search mover").items[0].spec.limits).toMatchObject({
    bandwidth_mib_s: 500,
    downtime_ms: 100,
    when_stuck: "give_up",
  });
});

test("22: find a VM by its IP address, MAC address or description", async ({ page }) => {
  for (const name of ["needle", "hay"]) startVm(name, "--nic network=default");
  dunlin("vm set needle --description Payroll");
  const [{ ip, mac }] = vmOf("needle").status.ports;
  for (const text of [ip, mac.toUpperCase(), "payroll"]) {
    await visit(page, "/vms");
    await expect(row(page, "hay")).toBeVisible();
    await page.getByLabel("Search VMs").fill(text);
    await expect(page.locator("tbody tr")).toHaveText([/^needle/]);
  }
});

test("25: keep two VMs apart", async ({ page }) => {
  for (const name of ["db-1", "db-2"]) {
    startVm(name, "--mem-mib 64 --host host-1");
    dunlin(`vm set ${name} --no-host`);
  }
  await visit(page, "/vms");
  await link(page, "Placement rules").click();
  await complete(page, "Add rule", { "Name of the rule": "databases", "db-1": true, "db-2": true });
  await expect(row(page, "databases")).toContainText("Not met");
  await review(page, "rules");
  await button(page, "Migrate db-1").click();
  await expect(row(page, "databases").getByText(/(?<!Not )Met$/)).toBeVisible();
  expect(vmOf("db-1").status.host_name).toBe("host-2");
  await link(page, "db-2").click();
  await page.getByText("Never on the same host as the other VMs of the rule databases").scrollIntoViewIfNeeded();
  await review(page, "summary with a rule");
  await link(page, "All rules").click();
  await complete(page, ["Actions for databases", "Edit"], { By: "Rack", Strength: "Preferred" });
  expect(vmOf("db-2").spec.placement.rules).toMatchObject([{ wants: "apart", over: "rack", weight: 50 }]);
  await expect(row(page, "databases")).toContainText("Preferred");
  await complete(page, ["Actions for databases", "Delete"]);
  expect([vmOf("db-1").spec.placement, vmOf("db-1").metadata.labels]).toEqual([undefined, undefined]);
});

test("27: rename a VM, and give it notes and labels", async ({ page }) => {
  startVm("nameless");
  await visit(page, "/vms/nameless");
  await complete(page, "Rename", { Name: "ledger" });
  await expect(page).toHaveURL(/vms\/ledger$/);
  await complete(page, "Edit notes and labels", {
    Description: "Closes the\nbooks",
    Labels: 'owner=Jane Doe, dn="cn=web,ou=shop"',
  });
  await review(page, "summary");
  expect(vmOf("ledger")).toMatchObject({
    metadata: { labels: { owner: "Jane Doe", dn: "cn=web,ou=shop" } },
    spec: { description: "Closes the\nbooks" },
  });
});

test("hardware that needs a restart waits for it, and can be discarded", async ({ page }) => {
  startVm("later");
  await visit(page, "/vms/later/console");
  await complete(page, "Add a display", { Display: true });
  await expect(pending(page)).toHaveText(["Display: off → on"]);
  await button(page, "Discard changes").click();
  await expect(pending(page)).toHaveCount(0);
  expect(vmOf("later").spec.next).toBeUndefined();

  await link(page, "Options").click();
  await complete(page, "Edit cloud-init", {
    User: "ops",
    Password: "secret",
    "Cloud-init network configuration": "version: 2",
  });
  await complete(page, "Edit startup", { "After a crash": "Leave it off" });
  await link(page, "Hardware").click();
  await complete(page, "Edit firmware and devices", { Firmware: "UEFI", "TPM 2.0": true, Watchdog: true });
  await complete(page, "Edit CPU and memory", { vCPUs: "2", Sockets: "2", "CPU shares": "70" });
  await review(page, "pending changes");
  expect(vmOf("later").spec).toMatchObject({ restart: "never", cpu_tune: { shares: 70 } });
  expect(vmOf("later").spec.tpm).toBeUndefined();
  await reboot(page, "later");
  const cloud_init = { user: "ops", user_data: "********", network_config: "version: 2" };
  expect(vmOf("later").spec).toMatchObject({
    cloud_init,
    restart: "never",
    uefi: {},
    tpm: true,
    watchdog: true,
    cpus: 2,
    topology: { sockets: 2 },
    cpu_tune: { shares: 70 },
  });
});

test("a saved VM gets new devices at its next cold start", async ({ page }) => {
  startVm("asleep");
  dunlin("vm save asleep --wait");
  await visit(page, "/vms/asleep/hardware");
  await complete(page, "Add disk", { Size: "8M" });
  await expect(pending(page)).toHaveText(["Disk vda: added"]);
  expect(vmOf("asleep").spec.next.disks).toHaveLength(1);
});

test("the settings of disks, cards, hosts and the project have forms", async ({ page }) => {
  dunlin("project create lab");
  dunlin("network create blue --subnet 10.90.0.0/24");
  dunlin("vm create tuned --driver test --disk empty=8 --nic network=default,in-mib-s=3 --nic user");
  const [first, second] = vmOf("tuned").spec.nics;
  await visit(page, "/vms/tuned/hardware");
  await complete(page, ["Actions for vda", "Edit"], { Bus: "scsi", Cache: "none", "Limit, IOPS": "500" });
  await complete(page, [`Actions for ${first.mac}`, "Edit"], {
    Network: "blue",
    Model: "e1000",
    "MAC address": "52-54-00-AB-CD-EF",
    "Limit, MiB/s out": "5",
  });
  await complete(page, "Edit CPU and memory", { "CPU model": "x86-64-v2" });
  await review(page, "hardware");
  await link(page, "Summary").click();
  await complete(page, "Choose hosts", {
    "Only on this host": "host-2",
    "Preferred host labels": "disk=ssd:60",
    "Devices and licences": "device/gpu=1",
  });
  await complete(page, ["More actions", "Move to a project"], { Project: "lab" });
  await expect(page.locator(".facts").getByText("lab", { exact: true })).toBeVisible();
  expect(json("vm list --field-selector spec.project=lab").items[0].spec).toMatchObject({
    cpu_model: "x86-64-v2",
    disks: [{ bus: "scsi", cache: "none", limits: { iops: 500 } }],
    nics: [
      { mac: "52:54:00:ab:cd:ef", model: "e1000", network: { network: "blue" }, limits: { in_mib_s: 3, out_mib_s: 5 } },
      second,
    ],
    placement: { host: "host-2", prefers: { "disk=ssd": 60 }, resources: { "device/gpu": 1 } },
  });
  await link(page, "All rules").click();
  await expect(page.getByRole("row", { name: "tuned" })).toContainText("Runs only on host-2");
  await review(page, "rules about hosts");
});

test("a VM that waits for room offers to become smaller", async ({ page }) => {
  dunlin("vm create huge --driver test --memory 4000G --start");
  await visit(page, "/vms/huge");
  await review(page, "waiting");
  await complete(page, "Change CPU and memory", { Memory: "1" });
  await expect(state(page)).toHaveText("Running");
});

test("several VMs are created together, or not at all", async ({ page }) => {
  importBootImage();
  await visit(page, "/create?source=boot");
  await fill(page, { Name: "node", Count: "3", "IPv4 address": "10.0.0.9" });
  await send(page);
  await expect(page.getByRole("alert")).toContainText("cannot share an IP address");
  await fill(page, { "IPv4 address": "", Memory: "1024G" });
  await send(page);
  await expect(page.getByRole("alert")).toContainText("No VM was created");
  await fill(page, { Memory: "64M" });
  await expect(page.locator(".verdict")).toContainText("node-1 to node-3 all have room");
  await expect(page.locator(".snippet")).toContainText("--count 3");
  await page.locator("h1").scrollIntoViewIfNeeded();
  await review(page, "create several");
  await send(page);
  await expect(page.locator("tbody tr")).toHaveText([/^node-1Running/, /^node-2Running/, /^node-3Running/]);
});

test("an import that has ended halfway can be kept", async ({ page }) => {
  dunlin("vm create halfway --driver test");
  const vm = vmOf("halfway");
  const original = { source: "vc", path: "east/halfway", stage: "copied", task: "long-gone" };
  await page.route("**/v1/vms/halfway", (route) =>
    route.fulfill({ json: { ...vm, status: { ...vm.status, original } } }),
  );
  await visit(page, "/vms/halfway");
  await button(page, "Keep this VM").scrollIntoViewIfNeeded();
  await review(page, "original");
  await button(page, "Keep this VM").click();
  await review(page, "keep");
  await send(page);
  // Only the page was told of an original.
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("halfway was not imported from a source");
});

test("an image is imported from the catalog, and checked", async ({ page }) => {
  const disk = Buffer.alloc(1 << 20, "tiny");
  const sums = `${createHash("sha512").update(disk).digest("hex")}  tiny.img\n${"0".repeat(128)}  arm.img\n`;
  // Hosts are in network namespaces, and reach this machine where its controllers listen.
  const server = await webServer(new URL(page.url()).hostname, { "tiny.img": disk, "arm.img": disk, SUMS: sums });
  const entry = { name: "tiny:1", checksums_url: `${server}/SUMS`, user: "tiny" };
  const images = [
    { ...entry, arch: "x86_64", url: `${server}/tiny.img` },
    { ...entry, arch: "aarch64", url: `${server}/arm.img` },
  ];
  writeFileSync(`${CLUSTER}/catalog.json`, JSON.stringify({ images }));
  dunlin(`image catalog --replace ${CLUSTER}/catalog.json`);
  await visit(page, "/images");
  await complete(page, "Import from catalog", { Image: "tiny:1" });
  await expect(row(page, "tiny-1")).toContainText("x86_64");
  await review(page, "Images");
  await button(page, "Import from catalog").click();
  await expect(page.getByLabel("Name", { exact: true })).toHaveValue(/^tiny-1-\d{8}$/);
  await submit(page, { Image: "tiny:1", Architecture: "aarch64" });
  await visit(page, "/activity");
  await expect(page.getByRole("row").filter({ hasText: "0".repeat(16) })).toContainText("Failed");
});

test("Windows gets an answer file, also from a template, and loses it again", async ({ page }) => {
  const answers = (name: string, text: string) => {
    writeFileSync(`${CLUSTER}/${name}`, text, "utf16le");
    return { "Answer file": `${CLUSTER}/${name}` };
  };
  const good = answers("answers.xml", "\ufeff<unattend>__name__ sesame</unattend>");
  importBootImage();
  await visit(page, "/create?source=boot");
  await fill(page, { Name: "desk", Memory: "64M", "Operating system": "Windows", "Start it now": false });
  for (const [text, problem] of [
    ["<unattend/>", "neither UTF-8"],
    ["\ufeff<other/>", "root element"],
  ] as const) {
    await fill(page, answers(`${text.length}.xml`, text));
    await expect(page.locator(".preview")).toContainText(problem);
    await send(page);
    await expect(page.locator(".field", { hasText: "Answer file" }).getByRole("alert")).toContainText(problem);
  }
  await page.reload();
  await fill(page, { Name: "desk", Memory: "64M", "Operating system": "Windows", "Start it now": false, ...good });
  await expect(page.locator(".snippet")).toContainText("--unattend answers.xml");
  await createVm(page, { Name: "desk" }, "Stopped");
  expect(vmOf("desk").spec).toMatchObject({ unattend: "********", cdroms: [{ name: "unattend" }] });

  // Simulated hosts have no secure boot and no TPM, and cannot copy disks.
  dunlin("vm set desk --no-uefi --no-tpm");
  dunlin("template create desks --vm desk --without-disk sda");
  await visit(page, "/create?from=template&source=desks");
  await fill(page, good);
  await expect(page.locator(".snippet")).toContainText("--unattend answers.xml");
  await createVm(page, { Name: "desk-2" });
  await link(page, "Options").click();
  await review(page, "Options with an answer file");
  await complete(page, "Remove the answer file");
  await expect(pending(page)).toHaveText(["Answer file: on → off"]);
  await reboot(page, "desk-2");
  expect(vmOf("desk-2").spec.unattend).toBeUndefined();
});

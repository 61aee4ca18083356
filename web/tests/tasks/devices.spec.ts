// Everyday tasks with VMs that need real disks or networks, and so QEMU.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { button, choose, fill, link, logIn, row, state, submit, test, visit } from "../browser";
import { addUser, CLUSTER, DUNLIN, dunlin, json } from "../cluster";
import { descriptor, expectData, importFiles, loose, ova, vmdk } from "../ova";
import { asAdmin, complete, downloaded, review } from "./admin";
import { createVm, pending, stopAll, vmOf } from "./guests";

const DATA = Buffer.alloc(1 << 20, "the data of a disk");

/** Its firmware finds nothing to boot, and idles. */
const startQemu = (name: string, flags: string) => dunlin(`vm create ${name} --mem-mib 64 --start --wait ${flags}`);

const expectContent = (disk: Buffer) => execFileSync("qemu-img", ["compare", ...loose({ raw: DATA, disk })]);

function expectDisk(vm: string, disk: string) {
  dunlin(`snapshot create ${vm} check-${disk} --wait`);
  dunlin(`snapshot download ${vm}/check-${disk} ${CLUSTER}/${vm}-${disk} --disk ${disk}`);
  expectContent(readFileSync(`${CLUSTER}/${vm}-${disk}`));
}

test.beforeAll(() => {
  if (!dunlin("image list").includes("noise")) dunlin(`image import noise ${loose({ "noise.raw": DATA })[0]}`);
});
test.beforeEach(asAdmin);
test.afterEach(stopAll);

test("3: add a network card with a VLAN", async ({ page }) => {
  dunlin("network create lan --bridge br9");
  dunlin("vm create tagged --user ops");
  await visit(page, "/vms/tagged/hardware");
  await button(page, "Add card").click();
  await fill(page, { Network: "lan", VLAN: "20", "IPv4 address": "192.0.2.7/24" });
  await expect(page.getByText("No host has the network lan")).toBeVisible();
  await review(page, "add card");
  await submit(page);
  await expect(row(page, "lan").getByText("20", { exact: true })).toBeVisible();
  expect(vmOf("tagged").spec.nics).toMatchObject([
    { network: { network: "lan" }, vlan: 20, ip: "192.0.2.7", prefix_len: 24 },
  ]);
});

test("6: add a disk, and attach detached ones again", async ({ page }) => {
  startQemu("keeper", "--disk image=noise --disk image=noise,pool=nas,linked");
  await visit(page, "/vms/keeper/hardware");
  await complete(page, "Add disk", { Size: "1", "Storage pool": "nas" });
  expect(vmOf("keeper").spec.disks[2]).toMatchObject({ name: "vdc", pool: "nas", source: { empty_mib: 1024 } });
  dunlin("vm destroy keeper --wait");
  for (const [disk, fields] of Object.entries({ vda: {}, vdb: { Image: "noise" } })) {
    await complete(page, [`Actions for ${disk}`, "Detach"]);
    await complete(page, "Attach", fields);
  }
  dunlin("vm start keeper --wait");
  for (const disk of ["vda", "vdb"]) expectDisk("keeper", disk);
});

test("changes of devices that QEMU cannot follow are listed, and can be discarded", async ({ page }) => {
  startQemu("steady", "--disk empty=8 --disk empty=8 --nic network=default");
  const { spec } = vmOf("steady");
  await visit(page, "/vms/steady/hardware");
  await button(page, "Boot order").click();
  await page.getByLabel("Network boot").check();
  await submit(page);
  await expect(pending(page)).toHaveText(["Boot order: changed"]);
  await complete(page, ["Actions for vdb", "Edit"], { Bus: "sata" });
  await complete(page, "Add drive", { Image: "noise" });
  await expect(pending(page)).toHaveText(["Boot order: changed", "Disk vdb: changed", "CD-ROM drive cd0: added"]);
  await button(page, "Discard changes").click();
  await expect.poll(() => vmOf("steady").status.pending).toBeUndefined();
  expect(vmOf("steady").spec).toMatchObject(spec);
});

test("9: restore a backup as a new VM, and start it", async ({ page }) => {
  startQemu("files", "--disk image=noise");
  await visit(page, "/vms/files/backups");
  await complete(page, "Back up now", { Name: "nightly", "Storage pool": "nas" });
  await expect(row(page, "nightly")).toContainText("Ready");
  await complete(page, ["Actions for nightly", "Restore"], { Name: "rescued", "Start it after the restore": true });
  await expect.poll(() => vmOf("rescued").status.phase).toBe("Running");
  expectDisk("rescued", "vda");
});

test("11: make a VM from an older version of a template, with a login and a fixed address", async ({ page }) => {
  dunlin("network create blue --subnet 10.90.0.0/24");
  startQemu("golden", "--disk image=noise,pool=nas --nic network=default");
  await visit(page, "/vms/golden");
  await complete(page, ["More actions", "Make template"], { Name: "base" });
  await expect.poll(() => dunlin("template list")).toContain("base");
  await expect.poll(() => dunlin("snapshot list golden")).not.toContain("golden");
  dunlin("vm destroy golden --wait");
  dunlin("vm set golden --cpus 2");
  dunlin("template create base --vm golden");
  await visit(page, "/images/templates");
  await choose(page, "Actions for base", "Versions");
  await review(page, "template versions");
  await button(page, "Create VM from version 1").click();
  await expect(page.getByLabel("Storage pool")).toHaveValue("nas");
  await expect(page.locator(".snippet")).toContainText("--template base:1");
  await fill(page, {
    "Disk size": "1",
    "Storage pool": "",
    Network: "blue",
    "IPv4 address": "10.90.0.50/24",
    User: "ops",
    Password: "open: sesame",
  });
  await expect(page.locator(".snippet")).toContainText('password: "PASSWORD"');
  const script = `dunlin() { "$0" "$@" --dry-run -o json; }; ${await page.locator(".snippet code").innerText()}`;
  const byCommand = JSON.parse(
    execFileSync("bash", ["-c", script, DUNLIN], { encoding: "utf8", stdio: "pipe" }),
  ).object;
  await createVm(page, { Name: "offspring" });
  for (const { spec } of [vmOf("offspring"), byCommand]) {
    expect(spec).toMatchObject({
      cpus: 1,
      disks: [{ size_mib: 1024 }],
      nics: [{ network: { network: "blue" }, ip: "10.90.0.50" }],
      cloud_init: { user: "ops", user_data: "********" },
    });
    expect(spec.disks[0].pool).toBeUndefined();
  }
  await visit(page, "/images/templates");
  await choose(page, "Actions for base", "Versions");
  await complete(page, "Delete version 1");
  expect(json("get template base").spec.versions).toMatchObject([{ number: 2 }]);
});

test("16: move a disk and a volume to a pool", async ({ page }) => {
  dunlin("volume create nomad --pool local --size 8M");
  startQemu("mover", "--disk image=noise --disk volume=nomad");
  await visit(page, "/vms/mover/hardware");
  for (const disk of ["vda", "vdb"]) {
    await complete(page, [`Actions for ${disk}`, "Move to a pool"], { "Storage pool": "nas" });
    await expect(row(page, disk)).toContainText("nas");
    await expect.poll(() => vmOf("mover").status.task).toBeUndefined();
  }
  expect([vmOf("mover").spec.disks[0].pool, json("volume show nomad").spec.pool]).toEqual(["nas", "nas"]);
});

test("26: make a VM on a directory pool highly available, with a start order", async ({ page }) => {
  startQemu("vital", "--disk empty=8,pool=nas");
  await visit(page, "/vms/vital");
  await button(page, "Change high availability").click();
  await fill(page, { "Restart on another host when its own fails": true, Priority: "80" });
  await review(page, "high availability");
  await button(page, "Trust the locks of nas").click();
  await expect(button(page, "Trust the locks of nas")).toBeHidden();
  await submit(page);
  await complete(page, "Start order", { "Start order": "1", "Delay, s": "30" });
  await expect(page.getByText("it runs again within")).toBeVisible();
  expect(vmOf("vital").spec).toMatchObject({ ha: { priority: 80 }, start_order: { order: 1, delay_s: 30 } });
});

test("28: start, label, snapshot and back up several VMs", async ({ page }) => {
  for (const name of ["herd-1", "herd-2"]) dunlin(`vm create ${name} --mem-mib 64 --disk empty=8 --label old=yes`);
  const [menu, ready] = ["More for the selected VMs", { status: { phase: "Ready" } }];
  await visit(page, "/vms?search=herd");
  await page.getByLabel("Select all on this page").check();
  await button(page, "Start").click();
  await expect(page.locator("tbody .status")).toHaveText(["Running", "Running"]);
  await page.getByLabel("Select all on this page").check();
  await complete(page, [menu, "Edit labels"], { "Add or change": "team=Web shop", old: true });
  for (const name of ["herd-1", "herd-2"]) expect(vmOf(name).metadata.labels).toEqual({ team: "Web shop" });
  await complete(page, [menu, "Take snapshots"], { Name: "patch-day" });
  await expect.poll(() => json("snapshot list --search patch-day").items).toMatchObject([ready, ready]);
  await complete(page, [menu, "Back up"], { "Storage pool": "nas" });
  await expect.poll(() => json("get backup --search herd").items).toMatchObject([ready, ready]);
});

test("30: a member imports an OVA to local storage, without naming a host", async ({ page }) => {
  dunlin("project create shop");
  addUser("member", "operator", "shop");
  // Another project has the names already.
  dunlin("volume create mail-sda --pool local --size 1M");
  dunlin("vm create mail");
  await logIn(page, "member");
  await importFiles(page, ova({ "vm.ovf": descriptor("mail", "disk.vmdk", DATA.length), "disk.vmdk": vmdk(DATA) }), {
    "Storage pool": "",
  });
  await link(page, "mail").click();
  await expect(state(page)).toHaveText("Stopped");
  expectData(json("vm list --field-selector spec.project=shop").items[0].spec.disks[0].source.volume, DATA);
});

test("a VM is exported, and a disk of the snapshot becomes a file and an image", async ({ page }) => {
  startQemu("leaver", "--disk empty=8 --disk image=noise");
  await visit(page, "/vms/leaver/snapshots");
  const input = await downloaded(page, () => complete(page, ["More actions", "Export as OVA"]));
  const exported = execFileSync("tar", ["-xO", "leaver-disk2.vmdk"], { input });
  expect(exported.toString("latin1")).toContain("streamOptimized");
  expectContent(exported);
  const menu = `Actions for ${json("snapshot list leaver").items[0].metadata.name}`;
  expectContent(await downloaded(page, () => complete(page, [menu, "Download a disk"], { Disk: "vdb" })));
  await complete(page, [menu, "Create image"], { Name: "derived", Disk: "vdb" });
  await expect.poll(() => dunlin("image list")).toContain("derived");
  startQemu("heir", "--disk image=derived");
  expectDisk("heir", "vda");
});

test("a VM is shown as domain XML", async ({ page }) => {
  dunlin("vm create described --disk empty=8 --title <b>bold</b>");
  await visit(page, "/vms/described/xml");
  await expect(page.locator("pre")).toHaveText(dunlin("vm xml described"));
  await review(page, "xml");
});

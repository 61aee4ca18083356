// An admin's everyday tasks with pools, volumes and backups.

import { cpSync, existsSync, mkdirSync, writeFileSync } from "node:fs";
import { expect, type Page } from "@playwright/test";
import { button, choose, fill, link, logIn, row, send, submit, test, visit } from "../browser";
import { addUser, CLUSTER, dunlin, json, PASSWORD } from "../cluster";
import { asAdmin, complete, review, startVm } from "./admin";

test.beforeEach(asAdmin);

const lastTask = () => json("task list --sort=-created").items[0];

async function addPool(page: Page, Name: string, fields = {}) {
  mkdirSync(`${CLUSTER}/${Name}`, { recursive: true });
  await visit(page, "/storage");
  await complete(page, "Add pool", { Name, Kind: "directory", Path: `${CLUSTER}/${Name}`, ...fields });
  await expect.poll(() => json(`pool show ${Name}`).status.room?.free_mib).toBeGreaterThan(0);
}

test("an S3 pool shows its key only before it is added", async ({ page }) => {
  await visit(page, "/storage");
  await button(page, "Add pool").click();
  await fill(page, {
    Name: "offsite",
    Kind: "s3",
    Endpoint: "127.0.0.1:9/",
    Bucket: "vms",
    Prefix: "/site/",
    "Access key ID": "id",
    "Secret access key": "secret",
    "I have stored the key outside the cluster": true,
  });
  await expect(page.getByLabel("Backup key")).toHaveValue(/^([0-9a-f]{8}-?){8}$/);
  await submit(page);
  await complete(page, ["Actions for offsite", "Edit pool"], { "Secret access key": "rotated" });
  expect(json("pool show offsite").spec).toMatchObject({
    s3: { endpoint: "https://127.0.0.1:9", prefix: "site", secret_key: "********" },
    backup_key: "********",
  });
  dunlin("pool delete offsite");
});

test("pools in Ceph and on a SAN are added and edited", async ({ page }) => {
  await visit(page, "/storage");
  await button(page, "Add pool").click();
  await fill(page, {
    Name: "rbd",
    Kind: "ceph",
    Monitors: "127.0.0.1:3300",
    "Ceph pool": "vms",
    "Agent user": "client.agent",
    "Agent key": "QUJD",
    "QEMU user": "agent",
    "QEMU key": "REVG",
  });
  await send(page);
  await expect(page.getByLabel("QEMU user")).toHaveAttribute("aria-invalid", "true");
  await review(page, "Add a Ceph pool");
  await submit(page, { "QEMU user": "qemu" });
  await complete(page, ["Actions for rbd", "Edit pool"], { "QEMU key": "R0hJ", "Warn at, % used": "70" });
  expect(json("pool show rbd").spec).toMatchObject({ alarm_percent: 70, ceph: { auth: { user: "agent" } } });
  await complete(page, ["Actions for rbd", "Adopt an RBD image"], { "RBD image": "vm-1", "Name of the volume": "old" });
  await expect.poll(() => lastTask().status.message).toContain("no online host has storage pool rbd");
  await link(page, "rbd").click();
  await expect(page.getByText("Ceph vms/dunlin")).toBeVisible();
  await review(page, "Ceph pool");

  await visit(page, "/storage");
  await complete(page, "Add pool", { Name: "array", Kind: "san", WWID: "naa.500000000000000A" });
  await complete(page, ["Actions for array", "Edit pool"], {
    "Wipe the LUN": true,
    "I understand that all data on it is lost": true,
  });
  expect(json("pool show array").spec.san).toEqual({ wwid: "3500000000000000a", wipe: true });
  for (const name of ["rbd", "array"]) dunlin(`pool delete ${name}`);
});

test("leftovers are removed from a pool, and an image moves into it", async ({ page }) => {
  const left = `${CLUSTER}/far/volumes/11111111-1111-4111-8111-111111111111`;
  mkdirSync(left, { recursive: true });
  writeFileSync(`${left}/vda.raw`, "data");
  dunlin(`pool create far --path ${CLUSTER}/far --adopt --wait`);
  await expect.poll(() => json("pool leftovers far")).toHaveLength(1);
  await visit(page, "/storage");
  await complete(page, ["Actions for far", "Remove leftovers"], {});
  await expect.poll(() => existsSync(left)).toBe(false);

  writeFileSync(`${CLUSTER}/moving.raw`, Buffer.alloc(4096, 7));
  dunlin(`image import moving ${CLUSTER}/moving.raw --format raw --pool nas`);
  await visit(page, "/images");
  await complete(page, ["Actions for moving", "Move to a pool"], { "Storage pool": "far" });
  await expect.poll(() => json("image show moving").spec.pool).toBe("far");
  dunlin("image delete moving");
  dunlin("pool forget far");
});

test("task 8: nightly backups", async ({ page }) => {
  startVm("ledger", "--disk size=8,pool=nas --label backup=daily");
  await link(page, "Storage").click();
  await link(page, "Backup schedules").click();
  await button(page, "Add schedule").click();
  await fill(page, {
    Name: "nightly",
    "VMs with these labels": "backup=daily",
    "Time zone": "Europe/Berlin",
    "Yearly backups to keep": "2",
    "Bandwidth limit, MiB/s": "50",
  });
  await expect(page.getByText("Matches 1 VM: ledger.")).toBeVisible();
  await review(page, "Add schedule");
  await submit(page);
  await complete(page, ["Actions for nas", "Schedule verification"], { "Verify on a schedule": true });
  const { spec, status } = json("pool show nas");
  expect(spec.schedules.nightly).toMatchObject({
    vms: "backup=daily",
    at: "02:00",
    bandwidth_mib_s: 50,
    keep: { daily: 7, yearly: 2 },
  });
  expect(spec.verify.days).toEqual(["sun"]);
  await expect(row(page, "nightly").locator("time")).toHaveAttribute("datetime", status.schedules.nightly.next);
  await review(page, "Schedules");
  await complete(page, ["Actions for nightly", "Remove"]);
  expect(json("pool show nas").spec.schedules).toBeUndefined();
});

test("task 15: add shared storage", async ({ page }) => {
  await addPool(page, "fast", { "Provisioning limit, %": "150", "Warn at, % used": "99" });
  expect(json("pool show fast").spec).toMatchObject({ overcommit_percent: 150, alarm_percent: 99 });
  await complete(page, "Add pool", {
    Name: "san",
    Kind: "iscsi",
    Portal: "127.0.0.1:1",
    Target: "iqn.2026-01.org.example:tank",
    "CHAP user": "hosts",
    "CHAP password": PASSWORD,
  });
  await complete(page, ["Actions for san", "Edit pool"], { "Maintenance mode": true });
  expect(json("pool show san").spec).toMatchObject({
    maintenance: true,
    iscsi: { auth: { user: "hosts", password: "********" } },
  });
  await complete(page, "Add pool", {
    Name: "filer",
    Server: "127.0.0.1",
    Export: "/vms",
    "Mount point": `${CLUSTER}/filer`,
    "Mount options": "vers=4.1",
  });
  expect(json("pool show filer").spec.nfs).toEqual({ server: "127.0.0.1", export: "/vms", options: "vers=4.1" });
  await review(page, "Pools");
  for (const name of ["san", "filer"]) await complete(page, [`Actions for ${name}`, "Delete"]);
});

test("task 26: a directory pool for highly available VMs", async ({ page }) => {
  await visit(page, "/pools/nas");
  await expect(page.getByText("Not trusted, so HA VMs need hosts with a BMC")).toBeVisible();
  await complete(page, "Edit pool", { "Trust file locks for high availability": true });
  await review(page, "Pool");
  startVm("orders", "--disk size=8,pool=nas --ha");
  await expect.poll(() => json("ha forecast").vms[0].bound_s).toBeGreaterThan(0);
  await link(page, "High availability").click();
  await expect(row(page, "orders")).toContainText("Protected");
  await review(page, "Availability");
});

test("grow, rename and move a volume, and drain its pool", async ({ page }) => {
  await addPool(page, "old");
  await visit(page, "/storage/volumes");
  await complete(page, "Create volume", {
    Name: "scratch",
    "Storage pool": "local",
    Host: "host-2",
    Format: "raw",
    Size: "8M",
  });
  expect(json("volume show scratch").spec).toMatchObject({ host: "host-2", format: "raw" });
  await complete(page, "Create volume", { Name: "data", "Storage pool": "nas", Size: "8M" });
  dunlin("vm create files --mem-mib 64 --disk volume=data --start --wait");
  await choose(page, "Actions for data", "Grow");
  await fill(page, { "New size": "4" });
  await send(page);
  await expect(page.getByRole("alert")).toContainText("cannot shrink");
  await review(page, "Grow");
  await submit(page, { "New size": "16" });
  await complete(page, ["Actions for data", "Edit"], { Description: "Home folders" });
  await complete(page, ["Actions for data", "Rename"], { Name: "homes" });
  await complete(page, ["Actions for homes", "Move"], { "Storage pool": "old" });
  await expect.poll(() => lastTask().status).toMatchObject({ phase: "Succeeded" });
  expect(json("volume show homes").spec).toMatchObject({ pool: "old", size_mib: 16, description: "Home folders" });
  await review(page, "Volumes");
  await visit(page, "/pools/old");
  await complete(page, ["More actions", "Drain"], { "Destination pool": "nas" });
  await expect.poll(() => json("volume show homes").spec.pool).toBe("nas");
  dunlin("vm power-off files --wait");
});

test("a member changes their own volume, though another project has its name", async ({ page }) => {
  await addPool(page, "bulk");
  dunlin("volume create logs --pool nas --size 8");
  dunlin("project create shop");
  addUser("dev", "operator", "shop");
  await logIn(page, "dev", "/storage/volumes");
  await complete(page, "Create volume", { Name: "logs", "Storage pool": "nas", Size: "8M" });
  await complete(page, ["Actions for logs", "Grow"], { "New size": "16" });
  await complete(page, ["Actions for logs", "Move"], { "Storage pool": "bulk" });
  await expect.poll(() => json("volume show shop.logs").spec).toMatchObject({ pool: "bulk", size_mib: 16 });
  expect(json("volume show logs").spec).toMatchObject({ pool: "nas", size_mib: 8 });
});

test("verify backups and reclaim their space", async ({ page }) => {
  startVm("wiki", "--disk size=8,pool=nas");
  dunlin("vm backup wiki --to nas --wait");
  await visit(page, "/pools/nas");
  await complete(page, ["More actions", "Verify backups"]);
  await expect.poll(() => json("pool show nas").status.verified).toBeDefined();
  await choose(page, "More actions", "Reclaim space");
  await expect.poll(lastTask).toMatchObject({ spec: { act: "reclaim" }, status: { phase: "Succeeded" } });
  await expect(page.getByText(`nas: ${lastTask().status.message}`)).toBeVisible();
  await visit(page, "/activity");
  await review(page, "Tasks");
});

test("copy a backup to another pool", async ({ page }) => {
  startVm("blog", "--disk size=8,pool=nas");
  const { name } = json("vm backup blog --to nas --wait").metadata;
  await addPool(page, "far");
  await expect.poll(() => json("pool show far").status.prepared_by).toBeDefined();
  await visit(page, "/storage/backups");
  await complete(page, [`Actions for ${name}`, "Copy"], { "Name of the copy": "blog-far", "Storage pool": "far" });
  await expect.poll(() => json("get backup blog-far").status.phase).toBe("Ready");
});

test("follow the pool of another cluster, take it over and forget it", async ({ page }) => {
  await addPool(page, "theirs");
  await complete(page, ["Actions for theirs", "Forget"]);
  // A table keeps its rows in place while the pointer is over it.
  await page.mouse.move(0, 0);
  await expect(row(page, "theirs")).toBeHidden();
  const Path = `${CLUSTER}/theirs`;
  const fields = { Name: "theirs", Kind: "directory", Path, "Only read the backups of another cluster": true };
  await complete(page, "Add pool", fields);
  await expect.poll(() => json("pool show theirs").status.prepared_by).toBeDefined();
  expect(json("pool show theirs").status.verbs).toBeUndefined();
  // The cluster reads the backups of a pool that it begins to follow, and refuses to take the pool over meanwhile.
  await expect.poll(lastTask).toMatchObject({ spec: { act: { check_backups: {} } }, status: { phase: "Succeeded" } });
  await complete(page, ["Actions for theirs", "Take over"]);
  await expect.poll(() => json("pool show theirs").status.verbs).toContain("backups");
  dunlin("pool forget theirs");
});

test("recover a VM from files that were restored on the storage", async ({ page }) => {
  await addPool(page, "lost", { "Take it over from another cluster": true });
  expect(json("pool show lost").spec.adopt).toBe(true);
  dunlin("vm create archive --mem-mib 64 --disk size=8,pool=lost --start --wait");
  dunlin("vm power-off archive --wait");
  cpSync(`${CLUSTER}/lost`, `${CLUSTER}/replica`, { recursive: true });
  dunlin("vm delete archive --wait");
  await expect.poll(() => json("pool show lost").status.discard).toBeUndefined();
  cpSync(`${CLUSTER}/replica`, `${CLUSTER}/lost`, { recursive: true, force: false });
  await choose(page, "Actions for lost", "Recover VMs");
  await button(page, "Scan").click();
  await expect(row(page, "archive")).toContainText("Complete");
  expect(dunlin("vm list")).not.toContain("archive");
  await review(page, "Recover");
  await button(page, "Recover 1 object").click();
  await expect.poll(() => dunlin("vm list")).toContain("archive");
});

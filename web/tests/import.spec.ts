// The variants of OVF packages, those that are refused, and the way back out.

import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync, truncateSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { expect, type Page } from "@playwright/test";
import { readTar } from "../src/pages/import/tar";
import { button, choose, expectAccessible, fill, logIn, row, test, visit } from "./browser";
import { addUser, dunlin, GUEST, json } from "./cluster";
import { apply } from "./demo";
import { descriptor, expectData, importFiles, loose, ova, scratch, vmdk, withManifest, type Files } from "./ova";

const MIB = 1 << 20;
const DATA = randomBytes(MIB);

const filesOf = (name: string, disk: Buffer = vmdk(DATA), file = "disk.vmdk"): Files => ({
  "vm.ovf": descriptor(name, file, MIB),
  [file]: disk,
});

const names = (kind: string): string[] =>
  json(`${kind} list`).items.map(({ metadata }: { metadata: { name: string } }) => metadata.name);

const alert = (page: Page, text: string | RegExp) => page.getByRole("alert").filter({ hasText: text }).first();

test.beforeAll(() => {
  if (!dunlin("user list").includes("admin")) addUser("admin", "admin");
});

test("long names and large sizes are read in every format of tar", async () => {
  const read = async (bytes: Buffer) => {
    const files = await readTar(Object.assign(new Blob([new Uint8Array(bytes)]), { name: "vm.ova" }) as File);
    return Promise.all([...files].map(async ([name, data]) => [name, await data.text()]));
  };
  const files = { [`${"földer".repeat(12)}/${"d".repeat(80)}.vmdk`]: "data", "vm.ovf": "text" };
  for (const format of ["ustar", "gnu", "pax"])
    expect(await read(readFileSync(ova(files, format))), format).toEqual(Object.entries(files));

  // Tar writes base 256 only from 8 GiB on.
  const bytes = readFileSync(ova({ disk: "x".repeat(258) }));
  Buffer.from("800000000000000000000102", "hex").copy(bytes, 124);
  await expect(read(bytes)).rejects.toThrow("no tar archive");
  const sum = bytes
    .fill(" ", 148, 156)
    .subarray(0, 512)
    .reduce((total, byte) => total + byte);
  bytes.write(`${sum.toString(8).padStart(6, "0")}\0`, 148);
  expect(await read(bytes)).toEqual([["disk", "x".repeat(258)]]);
});

test("an .ovf with compressed chunks goes to one host, and continues after the tab was closed", async ({ page }) => {
  const raw = randomBytes(20 * MIB);
  const packed = gzipSync(raw, { level: 1 });
  const chunks = {
    "my disk.gz.000000000": packed.subarray(0, 9 * MIB),
    "my disk.gz.000000001": packed.subarray(9 * MIB),
  };
  const files = loose(
    withManifest({ "vm.ovf": descriptor("chunks", "my%20disk.gz", raw.length), ...chunks }, "SHA512"),
  );
  const fields = { "Storage pool": "", Host: "host-2", "New identity": true };
  const starts: number[] = [];
  await page.route("**/v1/volumes/*/content", async (route) => {
    const headers = route.request().headers();
    const start = headers["content-range"]?.match(/(\d+)-/)?.[1];
    if (!start || starts.push(Number(start) / MIB) !== 2) await route.continue();
  });
  await logIn(page, "admin");
  await importFiles(page, files, fields);
  await expect.poll(() => starts).toEqual([0, 8]);
  await logIn(page, "admin");
  await importFiles(page, files, fields);
  await expect(row(page, "chunks")).toBeVisible();
  expect(starts).toEqual([0, 8, 8, 16]);
  expect(json("volume show chunks-sda").spec).toMatchObject({ pool: "local", host: "host-2" });
  expect(json("vm show chunks").spec.nics[0].mac).not.toBe("00:50:56:00:00:01");
  expectData("chunks-sda", raw);
});

test("text from the file stays text", async ({ page }) => {
  const markup = `<img src=x onerror="document.title='run'">`;
  const text = descriptor("NAME", "disk.vmdk", MIB).replace(/NAME|VM Network/g, markup.replace("<", "&lt;"));
  await logIn(page, "admin", "/import");
  await fill(page, { File: ova({ "vm.ovf": text, "disk.vmdk": "" }) });
  await expect(page.locator(".facts")).toContainText(markup);
  await expect(page.getByLabel(`Network for “${markup}”`)).toBeVisible();
  await expect(page.locator("main img")).toHaveCount(0);
  await expectAccessible(page);
});

test("a file that is no whole package is refused when it is chosen", async ({ page }) => {
  const cut = ova(filesOf("cut"));
  truncateSync(cut, MIB / 2);
  const refusals: [string | string[], string][] = [
    [cut, "is cut off in disk.vmdk"],
    [loose({ "page.ova": "<html>Not found</html>" }), "is no tar archive"],
    [loose({ "packed.ova": gzipSync(readFileSync(cut)) }), "is a gzip file"],
    [ova({ "disk.vmdk": "data" }), "has no .ovf file"],
    [ova({ "vm.ovf": "<Envelope>" }), "vm.ovf"],
  ];
  await logIn(page, "admin", "/import");
  for (const [File, message] of refusals) {
    await fill(page, { File });
    await expect(alert(page, message)).toBeVisible();
  }
});

test("a refused import leaves nothing", async ({ page }) => {
  apply([{ kind: "Project", metadata: { name: "small" }, spec: { quota: { mem_mib: 64 } } }]);
  dunlin("vm create taken --driver test");
  const before = [names("vm"), names("volume")];
  const disk = vmdk(DATA);
  const withoutDisk = { "vm.ovf": descriptor("bad", "disk.vmdk", MIB) };
  const twoDisks = descriptor("bad", "disk.vmdk", MIB)
    .replace("</References>", '<File ovf:id="file2" ovf:href="two.gz"/>$&')
    .replace("</DiskSection>", `<Disk ovf:diskId="two" ovf:fileRef="file2" ovf:capacity="${MIB}"/>$&`)
    .replace(
      /<Item[^\n]*ovf:\/disk\/disk.*/,
      (item) => item + item.replace("disk/disk", "disk/two").replace(">4<", ">9<"),
    );
  const refusals: [string | string[], string | RegExp, Record<string, string>?][] = [
    [ova(filesOf("bad")), /taken/, { Name: "taken" }],
    [ova(filesOf("bad")), /project small.* 64/, { Project: "small" }],
    [ova(withoutDisk), "lacks the file disk.vmdk"],
    [loose(withoutDisk), "disk.vmdk is missing"],
    [ova({ ...withoutDisk, "disk.vmdk.000000000": disk, "disk.vmdk.000000002": disk }), "disk.vmdk.000000001"],
    [ova(filesOf("bad", Buffer.from("# Disk DescriptorFile\n"))), "is not a whole disk"],
    [
      ova({ ...withManifest(filesOf("bad"), "SHA1"), "disk.vmdk": vmdk(randomBytes(MIB)) }),
      "does not match the manifest",
    ],
    [ova(filesOf("bad", gzipSync(disk).subarray(0, MIB / 2))), "cannot be decompressed"],
    // The first disk is a volume by then.
    [
      ova({ ...filesOf("bad"), "vm.ovf": twoDisks, "two.gz": gzipSync(Buffer.alloc(67 * MIB)) }),
      "expands to more than 66 MiB",
    ],
    // Only the host finds this out.
    [ova(filesOf("bad", disk.subarray(0, 100))), "it is truncated"],
  ];
  await logIn(page, "admin");
  for (const [files, message, fields] of refusals) {
    await importFiles(page, files, fields);
    await expect(alert(page, message)).toBeVisible();
    expect([names("vm"), names("volume")], String(message)).toEqual(before);
    for (const dismiss of await page.locator(".upload").getByLabel("Dismiss").all()) await dismiss.click();
  }

  await page.route("**/v1/volumes/*/content", () => undefined);
  await importFiles(page, ova(filesOf("cancelled")));
  await expect(page.locator(".upload")).toContainText("Uploading disk.vmdk");
  expect(names("volume")).toContain("cancelled-sda");
  await button(page, "Cancel the upload of cancelled").click();
  await expect.poll(() => [names("vm"), names("volume")]).toEqual(before);
});

test("a snapshot of a running guest is downloaded as an OVA, which boots again", async ({ page }) => {
  const disks = "--disk image=boot,pool=nas --disk empty=8,pool=nas";
  dunlin(`image import boot ${GUEST}/boot.qcow2`);
  dunlin(`vm create origin --mem-mib 128 ${disks} --start --wait`);
  await expect.poll(() => dunlin("vm logs origin")).toMatch(/^tick/m);
  dunlin("snapshot create origin golden --wait");
  dunlin("vm pause origin --wait");
  await logIn(page, "admin");
  await visit(page, "/vms/origin/snapshots");
  const downloaded = page.waitForEvent("download");
  await choose(page, "Actions for golden", "Download as OVA");
  await fill(page, { "Disk format": "qcow2" });
  await button(page, "Download").click();
  const cwd = scratch();
  await (await downloaded).saveAs(`${cwd}/origin.ova`);

  const members = execFileSync("tar", ["-xvf", "origin.ova"], { cwd, encoding: "utf8" });
  expect(members).toBe("origin.ovf\norigin-disk1.qcow2\norigin-disk2.qcow2\norigin.mf\n");
  writeFileSync(`${cwd}/sums`, readFileSync(`${cwd}/origin.mf`, "utf8").replace(/SHA256\((.*)\)= (.*)/g, "$2  $1"));
  expect(execFileSync("sha256sum", ["-c", "sums"], { cwd, encoding: "utf8" }).match(/OK/g)).toHaveLength(3);

  await importFiles(page, `${cwd}/origin.ova`, {
    Name: "copy",
    "New identity": true,
    "Start it after the import": true,
  });
  await expect(row(page, "copy")).toContainText("Running");
  await expect.poll(() => dunlin("vm logs copy")).toMatch(/boot 2/);
});

import { File as NodeFile } from "node:buffer";
import { createHash, randomBytes } from "node:crypto";
import { gzipSync } from "node:zlib";
import { expect, test } from "@playwright/test";
import { vmWith } from "./setup";
import { ApiError } from "../../src/api/client";
import type { Schema } from "../../src/api/types";
import { inspect, transfer } from "../../src/api/upload";
import { MIB } from "../../src/format";
import { openDisk, volumeOf, withVolumes } from "../../src/pages/import/disks";
import { gunzip, measure } from "../../src/pages/import/gzip";
import { verify } from "../../src/pages/import/manifest";
import { openPackage } from "../../src/pages/import/package";

const JOB = { signal: new AbortController().signal, update: () => undefined };

const file = (data: Buffer | string, name = "disk") => new NodeFile([data], name) as unknown as File;
const open = (files: Record<string, Buffer | string>) =>
  openPackage(Object.entries(files).map(([name, data]) => file(data, name)));

test("an upload continues where the server is, also after a broken connection", async () => {
  const [ranges, responses] = [[] as string[], [5, "lost", 8 * MIB, true] as const];
  await transfer(
    file(Buffer.alloc(9 * MIB)),
    async ({ headers }) => {
      const response = responses[ranges.push(headers["Content-Range"]) - 1] ?? true;
      if (response === "lost") throw new ApiError({ code: "unavailable", detail: response, retryable: true });
      return response;
    },
    JOB,
  );
  expect(ranges).toEqual(["*", "5-8388612", "*", "8388608-9437183"].map((range) => `bytes ${range}/9437184`));
  const full = new ApiError({ code: "no_capacity", detail: "the pool is full", retryable: true });
  await expect(transfer(file("data"), () => Promise.reject(full), JOB)).rejects.toBe(full);
});

test("a disk is recognised by its header", async () => {
  const qcow2 = Buffer.alloc(32, "QFI\xfb", "latin1");
  qcow2.writeBigUInt64BE(1n << 40n, 24);
  expect(await inspect(file(qcow2))).toEqual({ format: "qcow2", diskBytes: 2 ** 40 });
  expect(await inspect(file("abc"))).toEqual({ format: "raw", diskBytes: 3 });
  expect((await inspect(file("vhdxfile"))).packer).toBe("VHDX");
});

test("a compressed file is read in any order, and refused if it is cut off or too large", async () => {
  const data = randomBytes(200_000);
  const packed = file(gzipSync(data));
  const read = gunzip("disk", packed);
  for (const start of [0, 150_000, 70_000, 199_999])
    expect(
      Buffer.from(await (await read(start, start + 40_000)).arrayBuffer()).equals(data.subarray(start, start + 40_000)),
    ).toBe(true);
  expect(await measure("disk", packed, MIB, JOB)).toBe(data.length);
  await expect(measure("disk", packed, 1000, JOB)).rejects.toThrow("expands");
  await expect(measure("disk", packed.slice(0, 1000), MIB, JOB)).rejects.toThrow("cut off");
});

test("a file has to match its manifest", async () => {
  const checksum = {
    file: "disk",
    algorithm: "sha256",
    digest: createHash("sha256").update("data").digest("hex"),
  } as const;
  await verify(checksum, file("data"), JOB);
  await expect(verify(checksum, file("date"), JOB)).rejects.toThrow("does not match");
});

test("a package finds files by other spellings, and joins chunks", async () => {
  const { find } = await open({
    "vm.ovf": "",
    "My Disk": "x",
    "a.000000001": "2",
    "a.000000000": "1",
    "b.000000000": "",
    "b.000000002": "",
  });
  expect([await find("dir/my%20disk").data.text(), await find("a").data.text()]).toEqual(["x", "12"]);
  expect(() => find("b")).toThrow("b.000000001 is missing");
  await expect(open({ "a.ovf": "", "b.ovf": "" })).rejects.toThrow("one .ovf at a time");
  await expect(open({ "vm.ova": "text".repeat(200) })).rejects.toThrow("no tar archive");
});

test("a disk becomes a volume that holds it, which the VM names as it was stored", async () => {
  const pack = await open({ "vm.ovf": "", "disk.gz": gzipSync("data"), "text.vmdk": "# Disk DescriptorFile" });
  const disk = (file: string) =>
    openDisk(pack, { volume: "sda", data: { file }, size_bytes: MIB } as Schema["ImportDisk"], { pool: "nas" });
  expect(volumeOf(await disk("disk.gz"), 2 * MIB + 1).spec).toMatchObject({
    pool: "nas",
    size_mib: 3,
    upload: { format: "raw" },
  });
  await expect(disk("text.vmdk")).rejects.toThrow("not a whole disk");
  const { spec } = vmWith({ disks: [{ source: { volume: "sda" } }] });
  expect(withVolumes(spec, new Map([["sda", "shop.sda"]])).disks).toEqual([{ source: { volume: "shop.sda" } }]);
});

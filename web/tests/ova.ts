// Makes OVF packages with qemu-img and tar, and imports them.

import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { expect, type Page } from "@playwright/test";
import { fill, send, visit } from "./browser";
import { CLUSTER, dunlin } from "./cluster";

export type Files = Record<string, Buffer | string>;

export const scratch = () => mkdtempSync(`${CLUSTER}/ova-`);

const item = (type: number, fields: Record<string, string | number>, attributes = "") => {
  const elements = Object.entries({ ...fields, ResourceType: type });
  return `<Item ${attributes}>${elements.map(([name, value]) => `<rasd:${name}>${value}</rasd:${name}>`).join("")}</Item>`;
};

/** A VM with one disk on virtio-scsi, one card, and two deployment options. `name` is XML. */
export function descriptor(name: string, file: string, capacityBytes: number) {
  return `<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
    xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData">
  <References><File ovf:id="file" ovf:href="${file}"/></References>
  <DiskSection><Disk ovf:diskId="disk" ovf:fileRef="file" ovf:capacity="${capacityBytes}"/></DiskSection>
  <DeploymentOptionSection><Configuration ovf:id="small"/><Configuration ovf:id="large"/></DeploymentOptionSection>
  <VirtualSystem ovf:id="vm"><Name>${name}</Name><VirtualHardwareSection>
    ${item(3, { InstanceID: 1, VirtualQuantity: 1 })}
    ${item(4, { InstanceID: 2, VirtualQuantity: 128 })}
    ${item(4, { InstanceID: 2, VirtualQuantity: 192 }, 'ovf:configuration="large"')}
    ${item(6, { InstanceID: 3, ResourceSubType: "virtio-scsi" })}
    ${item(17, { InstanceID: 4, HostResource: "ovf:/disk/disk", Parent: 3 })}
    ${item(10, { InstanceID: 5, Connection: "VM Network", ResourceSubType: "VmxNet3", Address: "00:50:56:00:00:01" })}
  </VirtualHardwareSection></VirtualSystem>
</Envelope>`;
}

export function vmdk(raw: Buffer) {
  const cwd = scratch();
  writeFileSync(`${cwd}/raw`, raw);
  execFileSync("qemu-img", "convert -f raw -O vmdk -o subformat=streamOptimized raw vmdk".split(" "), { cwd });
  return readFileSync(`${cwd}/vmdk`);
}

export function withManifest(files: Files, algorithm = "SHA256"): Files {
  const line = ([name, data]: [string, Buffer | string]) =>
    `${algorithm}(${name})= ${createHash(algorithm).update(data).digest("hex")}\n`;
  return { ...files, "vm.mf": Object.entries(files).map(line).join("") };
}

/** Writes the files to a new folder, and returns their paths. */
export function loose(files: Files, folder = scratch()) {
  return Object.entries(files).map(([name, data]) => {
    mkdirSync(dirname(`${folder}/${name}`), { recursive: true });
    writeFileSync(`${folder}/${name}`, data);
    return `${folder}/${name}`;
  });
}

export function ova(files: Files, format = "ustar") {
  const cwd = scratch();
  loose(files, cwd);
  execFileSync("tar", [`--format=${format}`, "-cf", "vm.ova", ...Object.keys(files)], { cwd });
  return `${cwd}/vm.ova`;
}

export async function importFiles(page: Page, File: string | string[], fields: Record<string, string | boolean> = {}) {
  await visit(page, "/vms");
  await page.getByRole("link", { name: "Import", exact: true }).click();
  await expect(page.getByRole("heading", { name: "Import a VM" })).toBeVisible();
  await fill(page, { File, "Storage pool": "nas", ...fields });
  await send(page);
}

/** Fails unless a guest would read these data from the volume. */
export function expectData(volume: string, raw: Buffer) {
  const cwd = scratch();
  writeFileSync(`${cwd}/raw`, raw);
  dunlin(`volume download ${volume} ${cwd}/qcow2`);
  execFileSync("qemu-img", "compare -f raw -F qcow2 raw qcow2".split(" "), { cwd });
}

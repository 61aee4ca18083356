// Names, descriptions and the boot order of a VM's devices.

import type { Fields } from "../../api/edit";
import { isSame } from "../../api/merge";
import type { Schema, Vm, VmSpec } from "../../api/types";

export const BUSES = ["virtio", "scsi", "pvscsi", "mptsas", "sata", "ide"] as const;
export const NIC_MODELS = ["virtio", "e1000e", "e1000", "vmxnet3", "rtl8139"] as const;

const LETTERS = [..."abcdefghijklmnopqrstuvwxyz"];

export type KeptDisk = Pick<Schema["KeptDisk"], "size_mib"> & Partial<Schema["KeptPoolDisk"]> & { name: string };

export function keptDisks({ status }: Vm): KeptDisk[] {
  const kept = { ...status.kept_disks, ...status.kept_in_pools } as Record<string, Omit<KeptDisk, "name">>;
  return Object.entries(kept).map(([name, disk]) => ({ ...disk, name }));
}

/** A new disk must not have the name of a detached one, whose data it would get. */
function freeName(vm: Vm, names: string[]): string {
  const devices = [vm.spec, vm.spec.next].flatMap((spec) => [...(spec?.disks ?? []), ...(spec?.cdroms ?? [])]);
  const free = names.find((name) => ![...devices, ...keptDisks(vm)].some((device) => device.name === name));
  if (!free) throw new Error("the VM has too many disks and drives");
  return free;
}

export const diskPrefix = (bus: Schema["DiskBus"] = "virtio"): string =>
  bus === "virtio" ? "vd" : bus === "ide" ? "hd" : "sd";

export function freeDiskName(vm: Vm, bus: Schema["DiskBus"]): string {
  const prefix = diskPrefix(bus);
  return freeName(
    vm,
    ["", ...LETTERS].flatMap((first) => LETTERS.map((last) => prefix + first + last)),
  );
}

export const freeDriveName = (vm: Vm): string =>
  freeName(
    vm,
    [..."0123456789"].map((digit) => `cd${digit}`),
  );

export const networkText = ({ network = "user" }: Schema["Nic"]): string =>
  typeof network === "string" ? "private, with NAT" : "tap" in network ? `tap ${network.tap}` : network.network;

export const vlanText = ({ vlan, trunk }: Schema["Nic"], network?: Schema["NetworkSpec"]): string =>
  [vlan ?? network?.vlan, trunk && `tagged ${trunk}`].filter(Boolean).join(", ");

export const DISK_LIMITS = {
  iops: "IOPS",
  mib_s: "MiB/s",
  read_iops: "IOPS read",
  read_mib_s: "MiB/s read",
  write_iops: "IOPS written",
  write_mib_s: "MiB/s written",
};
export const NIC_LIMITS = { in_mib_s: "MiB/s in", out_mib_s: "MiB/s out" };

export type Limits = Record<string, number | undefined>;

export const limitsText = (units: Record<string, string>, limits: Limits = {}): string =>
  Object.entries(units)
    .flatMap(([field, unit]) => (limits[field] ? `${limits[field]} ${unit}` : []))
    .join(", ");

/** The names of disks and drives and the MAC addresses of cards, in the order in which the firmware tries them. */
export function bootOrder({ boot, disks = [], cdroms = [], nics = [] }: VmSpec): string[] {
  const cards = nics.flatMap(({ mac, boot_order }) =>
    mac && typeof boot_order === "number" ? { name: mac, boot_order } : [],
  );
  return [...(boot === "cdrom" ? [...cdroms, ...disks] : [...disks, ...cdroms]), ...cards]
    .sort((a, b) => (a.boot_order ?? Number.MAX_VALUE) - (b.boot_order ?? Number.MAX_VALUE))
    .map(({ name }) => name);
}

/** The fields that give this order. Devices are numbered only if `boot` alone cannot express it. */
export function bootFields(spec: VmSpec, order: string[]): Fields<Vm>["spec"] {
  const numbered = (places: string[], boot = spec.boot): VmSpec => {
    const placeOf = (id?: string | null): number | undefined => places.indexOf(id ?? "") + 1 || undefined;
    return {
      ...spec,
      boot,
      disks: spec.disks?.map((disk) => ({ ...disk, boot_order: placeOf(disk.name) })),
      cdroms: spec.cdroms?.map((drive) => ({ ...drive, boot_order: placeOf(drive.name) })),
      nics: spec.nics?.map((nic) => ({ ...nic, boot_order: placeOf(nic.mac) })),
    };
  };
  const simpler = [spec, numbered([], "disk"), numbered([], "cdrom")];
  const { boot, disks, cdroms, nics } = simpler.find((one) => isSame(bootOrder(one), order)) ?? numbered(order);
  return { boot, disks, cdroms, nics };
}

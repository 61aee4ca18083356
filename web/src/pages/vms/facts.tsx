// What several pages show of a VM.

import type { ReactNode } from "react";
import type { Schema, Vm } from "../../api/types";
import { mib } from "../../format";
import { CopyButton } from "../../ui/Button";
import { None } from "../../ui/display";

export const projectOf = ({ spec }: { spec: { project?: string } }): string => spec.project ?? "default";

export function stateOfVm({ spec, status }: Vm): string {
  if (status.reason === "HostDown") return "Host down";
  if (status.migration) return "Migrating";
  return spec.power === "stopped" && ["Running", "Paused"].includes(status.phase) ? "Stopping" : status.phase;
}

/** Those that others can reach, IPv4 first. */
export function addressesOf({ status }: Vm): string[] {
  const assigned = status.ports?.flatMap(({ ip, ip6 }) => [ip ?? [], ip6 ?? []].flat()) ?? [];
  const reported =
    status.guest?.interfaces?.flatMap(({ addresses = [] }) =>
      addresses.map((address) => address.replace(/\/\d+$/, "")),
    ) ?? [];
  return [...new Set([...assigned, ...reported])]
    .filter((address) => !/^(127\.|::1$|fe80:)/.test(address))
    .sort((a, b) => Number(a.includes(":")) - Number(b.includes(":")));
}

export function Addresses({ vm, limit }: { vm: Vm; limit?: number }): ReactNode {
  const addresses = addressesOf(vm).slice(0, limit);
  if (addresses.length === 0) return <None />;
  return addresses.map((address, index) => (
    <span key={index} className="address">
      {address}
      <CopyButton text={address} what={address} />
    </span>
  ));
}

export function sourceOf({ source }: Schema["Disk"]): string {
  if ("image" in source) return `image ${source.image}`;
  if ("volume" in source) return `volume ${source.volume}`;
  if ("backup" in source) return `backup ${source.backup.name}`;
  if ("empty_mib" in source) return "blank";
  return "path" in source ? source.path : source.url;
}

export function sizeMibOf({ status }: Vm, { name, source, size_mib }: Schema["Disk"]): number | undefined {
  return size_mib ?? status.disk_sizes_mib?.[name] ?? ("empty_mib" in source ? source.empty_mib : undefined);
}

/** Whether the disk is deleted with its VM. */
export const isOwned = ({ source }: Schema["Disk"]): boolean =>
  "image" in source || "empty_mib" in source || "backup" in source;

export function describeDisk(vm: Vm, disk: Schema["Disk"]): string {
  const size = sizeMibOf(vm, disk);
  return size ? `${disk.name} (${mib(size)})` : disk.name;
}

export const isWrittenVolume = (disk: Schema["Disk"]): boolean => "volume" in disk.source && !disk.read_only;

/** Is the VM off, with files on a host that can move to another one? */
export const migratesOffline = ({ spec, status }: Vm): boolean =>
  (spec.driver ?? "qemu") === "qemu" &&
  ["Stopped", "Saved", "Failed"].includes(status.phase) &&
  Boolean(status.volumes_on ?? status.saved);

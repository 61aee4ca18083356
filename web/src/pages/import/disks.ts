// The file of a planned disk, and the volume that it becomes.

import { list } from "../../api/objects";
import type { Schema, VmSpec } from "../../api/types";
import { inspect, type Job, type Source } from "../../api/upload";
import { MIB } from "../../format";
import { gunzip, measure } from "./gzip";
import type { Package } from "./package";

/** A compressed file may expand to twice the capacity of its disk, and this much for the tables of a small one. */
const EXPANSION_SLACK_BYTES = 64 * MIB;
/** Enough to recognise a format. */
const HEAD_BYTES = 512;
/** Of each name in the source of a volume, which has at most 1,024 bytes. */
const NAME_LENGTH_MAX = 150;

export interface Disk {
  volume: string;
  place: Pick<Schema["VolumeSpec"], "pool" | "host" | "project">;
  /** Name of its file. */
  file: string;
  stored: Blob;
  isCompressed: boolean;
  format: Schema["ImageFormat"];
  capacityBytes: number;
  /** Describes the file, well enough to recognise it when it is chosen again. */
  source: string;
}

export async function openDisk(pack: Package, planned: Schema["ImportDisk"], place: Disk["place"]): Promise<Disk> {
  if (!("file" in planned.data)) throw new Error(`${pack.request.file} is not an OVF; \`dunlin vm import\` takes it`);
  const { file } = planned.data;
  const { data: stored, from } = pack.find(file);
  if (stored.size === 0) throw new Error(`the file ${file} is empty`);
  const isCompressed = (await inspect(stored)).packer === "gzip";
  const { format, diskBytes, packer } = await inspect(
    isCompressed ? await gunzip(file, stored)(0, HEAD_BYTES) : stored,
  );
  if (packer) throw new Error(`the disk ${file} is a ${packer} file; the portal takes vmdk, qcow2 and raw`);
  // Such as a vmdk that only names other files. As a raw disk it would boot nothing.
  if (format === "raw" && /(?<!-flat)\.vmdk(\.gz)?$|\.qcow2(\.gz)?$/i.test(file))
    throw new Error(`the file ${file} is not a whole disk of the format that its name says`);
  const names = [...new Set([file, from.name])].map((name) => name.slice(-NAME_LENGTH_MAX)).join(" in ");
  const source = `${names} (${stored.size} bytes, ${new Date(from.lastModified).toISOString()})`;
  const capacityBytes = Math.max(planned.size_bytes ?? 0, diskBytes);
  return { volume: planned.volume, place, file, stored, isCompressed, format, capacityBytes, source };
}

/** What is uploaded. */
export async function dataOf({ file, stored, isCompressed, capacityBytes }: Disk, job: Job): Promise<Source> {
  if (!isCompressed) return stored;
  const size = await measure(file, stored, 2 * capacityBytes + EXPANSION_SLACK_BYTES, job);
  return { size, slice: gunzip(file, stored) };
}

export function volumeOf(
  { volume, place, format, capacityBytes, source }: Disk,
  size_bytes: number,
): Schema["VolumeRequest"] {
  const size_mib = Math.ceil(Math.max(capacityBytes, format === "raw" ? size_bytes : 1) / MIB);
  return { metadata: { name: volume }, spec: { ...place, size_mib, upload: { size_bytes, format, source } } };
}

/** The volume that an interrupted import of the same file has left. */
export async function leftVolume({ volume, place, source }: Disk): Promise<Schema["Volume"] | undefined> {
  const { items } = await list("Volume", { project: place.project, search: volume });
  return items.find(
    ({ metadata, spec, status }) =>
      [metadata.name, status.name_in_project, status.name_in_pool].includes(volume) &&
      !status.vms?.length &&
      spec.upload?.source === source &&
      spec.pool === place.pool &&
      spec.host === (place.host ?? spec.host),
  );
}

/** The spec with the names under which its planned volumes are stored. */
export function withVolumes(spec: VmSpec, stored: Map<string, string>): VmSpec {
  const disks = spec.disks?.map((disk) => {
    const volume = "volume" in disk.source && stored.get(disk.source.volume);
    return volume ? { ...disk, source: { volume } } : disk;
  });
  return { ...spec, disks };
}

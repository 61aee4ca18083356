// Carries out an import: a dry run while the form waits, and then the checks, the uploads and the VMs as a job.

import { api, hasCode, isPassing, result } from "../../api/client";
import { create, remove } from "../../api/objects";
import type { Schema, VmSpec } from "../../api/types";
import { startJob, transfer, uploads, volumeSender, type Job } from "../../api/upload";
import { notify } from "../../ui/Toasts";
import { dataOf, leftVolume, openDisk, volumeOf, withVolumes, type Disk } from "./disks";
import { verify } from "./manifest";
import type { Package } from "./package";
import { plan, type ImportOptions } from "./plan";

export interface Choices {
  options: ImportOptions & { project: string; pool: string };
  /** Only for the pool `local`. Without it the cluster chooses one. */
  host?: string;
  start: boolean;
}

interface Import {
  vms: { metadata: { name: string; labels: Record<string, string> }; spec: VmSpec }[];
  disks: Disk[];
  /** The volumes that exist so far. */
  volumes: Map<Disk, Schema["Volume"]>;
  checks: { checksum: Schema["ImportChecksum"]; data: Blob }[];
}

async function createVms(vms: Import["vms"], dry_run = false): Promise<void> {
  const items = vms.map((vm) => ({ kind: "Vm", ...vm }));
  await result(api.POST("/v1/vm-batches", { body: { items }, params: { query: { dry_run } } }));
}

async function prepare(pack: Package, { options, host, start }: Choices): Promise<Import> {
  const { plans, checksums } = await plan(pack, options);
  const [place, power] = [
    { project: options.project, pool: options.pool, host },
    start ? "running" : "stopped",
  ] as const;
  const disks = await Promise.all(plans.flatMap((one) => one.disks).map((disk) => openDisk(pack, disk, place)));
  const volumes = new Map<Disk, Schema["Volume"]>();
  for (const disk of disks) {
    const left = await leftVolume(disk);
    if (left) volumes.set(disk, left);
  }
  const vms = plans.map(({ name, labels, spec }) => ({ metadata: { name, labels }, spec: { ...spec, power } }));
  return {
    vms,
    disks,
    volumes,
    checks: checksums.map((checksum) => ({ checksum, data: pack.find(checksum.file).data })),
  };
}

/** No VM can name a volume that is yet to come, so empty disks stand in for them, and count for the quota. */
async function dryRun({ vms, disks, volumes }: Import): Promise<void> {
  const wanted = disks.filter((disk) => !volumes.has(disk)).map((disk) => volumeOf(disk, disk.stored.size));
  const standIn = (disk: Schema["Disk"]): Schema["Disk"] => {
    if (!("volume" in disk.source)) return disk;
    const { volume } = disk.source;
    const empty_mib = wanted.find(({ metadata }) => metadata.name === volume)?.spec.size_mib ?? 1;
    return { ...disk, read_only: false, source: { empty_mib } };
  };
  await createVms(
    vms.map((vm) => ({ ...vm, spec: { ...vm.spec, disks: vm.spec.disks?.map(standIn) } })),
    true,
  );
  for (const volume of wanted) await create("Volume", volume, true);
}

async function run({ vms, disks, volumes, checks }: Import, job: Job): Promise<void> {
  for (const { checksum, data } of checks) await verify(checksum, data, job);
  for (const disk of disks) {
    const data = await dataOf(disk, job);
    // Local disks have to follow the first one to its host.
    const place = { ...disk.place, host: [...volumes.values()][0]?.spec.host ?? disk.place.host };
    const volume = volumes.get(disk) ?? (await create("Volume", volumeOf({ ...disk, place }, data.size)));
    volumes.set(disk, volume);
    job.update({ step: `Uploading ${disk.file}`, sentBytes: 0, sizeBytes: data.size });
    await transfer(data, volumeSender(volume.metadata.uid), job);
    job.signal.throwIfAborted();
  }
  const stored = new Map([...volumes].map(([disk, { metadata }]) => [disk.volume, metadata.name]));
  await createVms(vms.map((vm) => ({ ...vm, spec: withVolumes(vm.spec, stored) })));
}

/** After a lost connection or session the volumes stay, so that the import can be continued. */
async function cleanUp({ volumes }: Import, error: unknown): Promise<void> {
  const mayContinue = (isPassing(error) && !hasCode(error, "no_capacity")) || hasCode(error, "unauthenticated");
  if (!mayContinue)
    await Promise.allSettled([...volumes.values()].map(({ metadata }) => remove("Volume", metadata.uid)));
}

/** Throws what a dry run finds. Otherwise the import goes on in the background. */
export async function startImport(pack: Package, choices: Choices): Promise<void> {
  const work = await prepare(pack, choices);
  const names = work.vms.map(({ metadata }) => metadata.name).join(", ");
  if (uploads.get().some(({ name, hasFailed }) => name === names && !hasFailed))
    throw new Error(`an import of ${names} is running already`);
  await dryRun(work);
  startJob(names, pack.origin.size, async (job) => {
    await run(work, job).catch(async (error: unknown) => {
      await cleanUp(work, error);
      throw error;
    });
    notify(`Imported ${names}`);
  });
}

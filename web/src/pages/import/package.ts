// An OVF package: a descriptor and the files beside it, in an OVA or chosen one by one. Nothing else can be read through it.

import { inspect } from "../../api/upload";
import { MIB } from "../../format";
import { readTar } from "./tar";

/** Longest descriptor or manifest that the API takes. */
const TEXT_BYTES_MAX = MIB;
/** The end of the name of a file's chunk. */
const CHUNK = /\.\d{9}$/;

export interface Package {
  /** The OVA, or else the descriptor. */
  origin: File;
  /** The part of a request for a plan that comes from the files. */
  request: { file: string; descriptor: string; manifest?: string };
  /** The file that descriptor or manifest name, with its chunks joined, and the file on the user's disk that it is from. */
  find: (reference: string) => { data: Blob; from: File };
}

const baseName = (path: string): string => path.split(/[/\\]/).at(-1) ?? "";

/** macOS adds a file `._NAME` to an archive for each file with attributes. */
const endingWith = (paths: string[], extension: string): string[] =>
  paths.filter((path) => path.toLowerCase().endsWith(extension) && !baseName(path).startsWith("._"));

async function base64Of(name: string, data: Blob): Promise<string> {
  if (data.size > TEXT_BYTES_MAX) throw new Error(`${name} is larger than 1 MiB`);
  return btoa(Array.from(new Uint8Array(await data.arrayBuffer()), (byte) => String.fromCharCode(byte)).join(""));
}

function unescaped(reference: string): string {
  try {
    return decodeURIComponent(reference);
  } catch {
    return reference;
  }
}

/** The closest match wins: by the whole path, by the name alone, and then in any letter case. */
function resolve(paths: string[], reference: string): string | undefined {
  const spellings = [reference, unescaped(reference)];
  const tests = [
    (path: string) => spellings.some((one) => `/${path}`.endsWith(`/${one}`)),
    (path: string) => spellings.some((one) => baseName(path) === baseName(one)),
    (path: string) => spellings.some((one) => baseName(path).toLowerCase() === baseName(one).toLowerCase()),
  ];
  return tests.map((test) => paths.find(test)).find((path) => path !== undefined);
}

/** The paths that make up a file: its own, or those of its chunks. */
function partsOf(paths: string[], reference: string, missing: (name: string) => Error): string[] {
  const whole = resolve(paths, reference);
  if (whole) return [whole];
  const stem = resolve(paths, `${reference}.000000000`)?.replace(CHUNK, "");
  if (!stem) throw missing(reference);
  const chunks = paths.filter((path) => path !== stem && path.replace(CHUNK, "") === stem).sort();
  const gap = chunks.findIndex((path, index) => Number(path.slice(-9)) !== index);
  if (gap >= 0) throw missing(`${reference}.${String(gap).padStart(9, "0")}`);
  return chunks;
}

async function unpack(archive: File): Promise<Map<string, Blob>> {
  const { packer } = await inspect(archive);
  if (packer) throw new Error(`${archive.name} is a ${packer} file; unpack it first`);
  return readTar(archive);
}

export async function openPackage(chosen: File[]): Promise<Package> {
  const loose = new Map(chosen.map((file) => [file.name, file]));
  const isLoose = endingWith([...loose.keys()], ".ovf").length > 0;
  if (!isLoose && chosen.length > 1) throw new Error("choose one .ova, or one .ovf together with its files");
  const archive = isLoose ? undefined : chosen[0];
  const files = archive ? await unpack(archive) : loose;
  const paths = [...files.keys()];
  const [descriptor, ...others] = endingWith(paths, ".ovf");
  if (!descriptor) throw new Error(`${archive?.name} is not an OVA: it has no .ovf file`);
  if (isLoose && others.length > 0) throw new Error("choose one .ovf at a time, together with its files");
  const missing = (name: string): Error =>
    new Error(archive ? `${archive.name} lacks the file ${name}` : `${name} is missing; choose it with the .ovf`);
  const find: Package["find"] = (reference) => {
    const parts = partsOf(paths, reference, missing).flatMap((path) => files.get(path) ?? []);
    return { data: new Blob(parts), from: archive ?? (parts[0] as File) };
  };
  const manifest = resolve(paths, descriptor.replace(/\.ovf$/i, ".mf")) ?? endingWith(paths, ".mf")[0];
  const request = {
    file: baseName(descriptor),
    descriptor: await base64Of(descriptor, find(descriptor).data),
    manifest: manifest && (await base64Of(manifest, find(manifest).data)),
  };
  return { origin: find(descriptor).from, request, find };
}

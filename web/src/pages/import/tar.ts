// Reads the index of a tar archive: ustar, GNU and pax. Only the headers are read, and each file is a slice of the archive.

const BLOCK_BYTES = 512;
/** Each header is a read of its own. This many chunks of 2 GiB are a disk of 20 TiB. */
const HEADERS_MAX = 10_000;
/** Longest name or set of pax records, which is read into memory. */
const EXTENSION_BYTES_MAX = 1 << 20;

/** What the headers before a file say about it, by the keys of pax. */
type Extension = Map<string, string>;

const bytesOf = async (blob: Blob): Promise<Uint8Array> => new Uint8Array(await blob.arrayBuffer());

const textOf = (field: Uint8Array): string => new TextDecoder().decode(field).split("\0")[0] ?? "";

/** Octal digits, or base 256 if the first bit is set. */
function numberOf(field: Uint8Array): number {
  if (field[0] === 0x80) return field.subarray(1).reduce((sum, byte) => sum * 256 + byte, 0);
  const digits = textOf(field).trim();
  return /^[0-7]*$/.test(digits) ? parseInt(`0${digits}`, 8) : NaN;
}

/** The checksum counts its own field as spaces. */
function isHeader(block: Uint8Array): boolean {
  const sum = block.reduce((total, byte, at) => total + (at >= 148 && at < 156 ? 0x20 : byte), 0);
  return sum === numberOf(block.subarray(148, 156));
}

function nameOf(header: Uint8Array): string {
  // GNU's format, whose magic ends with a space, has other fields in the place of the prefix.
  const prefix = textOf(header.subarray(257, 263)) === "ustar" ? textOf(header.subarray(345, 500)) : "";
  return (prefix && `${prefix}/`) + textOf(header.subarray(0, 100));
}

/** Records of the form `LENGTH KEY=VALUE\n`, where the length counts the whole record. */
function paxRecords(data: Uint8Array): Extension {
  const records: Extension = new Map();
  for (let rest = data; rest[0];) {
    const length = Number(textOf(rest.subarray(0, rest.indexOf(0x20))));
    const [, key, value] = /^\d+ ([^=]+)=(.*)$/s.exec(textOf(rest.subarray(0, length))) ?? [];
    if (!key || value === undefined) break;
    records.set(key, value.replace(/\n$/, ""));
    rest = rest.subarray(length);
  }
  return records;
}

/** The regular files of an archive, by their paths. Links are not followed. */
export async function readTar(archive: File): Promise<Map<string, Blob>> {
  const refusal = (problem: string): Error => new Error(`${archive.name} ${problem}`);
  const files = new Map<string, Blob>();
  let extension: Extension = new Map();
  for (let [at, headers] = [0, 0]; at < archive.size; headers++) {
    if (headers === HEADERS_MAX) throw refusal(`has more than ${HEADERS_MAX} files`);
    const header = await bytesOf(archive.slice(at, at + BLOCK_BYTES));
    if (header.every((byte) => byte === 0)) break;
    if (at > 0 && header.length < BLOCK_BYTES) throw refusal("is cut off; copy or download it again");
    const type = String.fromCharCode(header[156] ?? 0);
    const size = Number(extension.get("size") ?? numberOf(header.subarray(124, 136)));
    if (!isHeader(header) || !Number.isSafeInteger(size) || size < 0)
      throw refusal(at === 0 ? "is not an OVA: it is no tar archive" : `is damaged at byte ${at}`);
    const name = extension.get("path") ?? nameOf(header);
    const data = archive.slice(at + BLOCK_BYTES, at + BLOCK_BYTES + size);
    if (data.size < size) throw refusal(`is cut off in ${name}; copy or download it again`);
    if (type === "S" || [...extension.keys()].some((key) => key.startsWith("GNU.sparse.")))
      throw refusal("has a sparse file; unpack it, and choose the .ovf together with its files");
    if ("Lx".includes(type) && size > EXTENSION_BYTES_MAX) throw refusal(`is damaged at byte ${at}`);
    if ("07\0".includes(type)) files.set(name, data);
    if (type === "L") extension = new Map([["path", textOf(await bytesOf(data))]]);
    else extension = type === "x" ? paxRecords(await bytesOf(data)) : new Map();
    at += BLOCK_BYTES * (1 + Math.ceil(size / BLOCK_BYTES));
  }
  return files;
}

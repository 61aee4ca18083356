// Reads ranges of a compressed file, without ever holding all of it.

import type { Job, Source } from "../../api/upload";
import { bytes } from "../../format";

type Piece = Uint8Array<ArrayBuffer>;

async function* piecesOf(name: string, packed: Blob): AsyncGenerator<Piece, undefined> {
  const reader = packed.stream().pipeThrough(new DecompressionStream("gzip")).getReader();
  try {
    for (let next = await reader.read(); !next.done; next = await reader.read()) yield next.value;
  } catch (cause) {
    throw new Error(`the file ${name} cannot be decompressed: it is cut off or damaged`, { cause });
  }
}

/** Ranges are cheap in ascending order. One that begins before the last one has the file read again from its start. */
export function gunzip(name: string, packed: Blob): Source["slice"] {
  const begin = () => ({ rest: piecesOf(name, packed), held: [] as Piece[], from: 0, to: 0 });
  let window = begin();
  return async (start, end) => {
    if (start >= end) return new Blob();
    if (start < window.from) window = begin();
    const { rest, held } = window;
    while (window.to < end) {
      const { value } = await rest.next();
      if (!value) break;
      held.push(value);
      window.to += value.length;
      while (held[0] && window.from + held[0].length <= start) window.from += held.shift()?.length ?? 0;
    }
    return new Blob(held).slice(start - window.from, end - window.from);
  };
}

/** The size of the decompressed file, which an upload has to state beforehand. Gzip records it only modulo 4 GiB. */
export async function measure(name: string, packed: Blob, bytesMax: number, { signal, update }: Job): Promise<number> {
  let [size, shown] = [0, -1];
  for await (const { length } of piecesOf(name, packed)) {
    signal.throwIfAborted();
    size += length;
    if (size > bytesMax)
      throw new Error(`the file ${name} expands to more than ${bytes(bytesMax)}, which its disk cannot hold`);
    const percent = Math.floor((100 * size) / bytesMax);
    if (percent > shown) update({ step: `Decompressing ${name}`, sentBytes: size, sizeBytes: bytesMax });
    shown = percent;
  }
  return size;
}

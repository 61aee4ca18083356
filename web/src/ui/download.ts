/** The browser has begun to read a blob long before this. */
const BLOB_KEPT_MS = 60_000;

/** Has the browser save what is at a URL, or in memory. */
export function download(source: string | Blob, fileName: string): void {
  const href = typeof source === "string" ? source : URL.createObjectURL(source);
  Object.assign(document.createElement("a"), { href, download: fileName }).click();
  if (source instanceof Blob) setTimeout(() => URL.revokeObjectURL(href), BLOB_KEPT_MS);
}

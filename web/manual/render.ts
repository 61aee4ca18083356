// Renders the manual, unless that has been done from the same files: it takes much longer than the portal.

import { createHash } from "node:crypto";
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { relative, resolve } from "node:path";
import { sources } from "./sources.ts";

const WORK = resolve(".manual");
const STAMP = `${WORK}/stamp`;

function write(files: Map<string, Buffer>): void {
  rmSync(WORK, { recursive: true, force: true });
  mkdirSync(`${WORK}/.vitepress`, { recursive: true });
  for (const [name, content] of files) writeFileSync(`${WORK}/${name}`, content);
  const config = `import { config } from "../../manual/config.ts";\nexport default config(${JSON.stringify(WORK)});\n`;
  writeFileSync(`${WORK}/.vitepress/config.ts`, config);
}

/** Puts the manual into a folder. Returns the paths of the modules in its scripts. */
export async function render(folder: string): Promise<string[]> {
  const files = sources();
  const tools = ["package-lock.json", ...readdirSync("manual").map((name) => `manual/${name}`)];
  const hash = createHash("sha256");
  for (const part of [...[...files].flat(), ...tools.map((file) => readFileSync(file))]) hash.update(part);
  const stamp = hash.digest("hex");
  if (!existsSync(STAMP) || readFileSync(STAMP, "utf8") !== stamp) {
    write(files);
    await (await import("vitepress")).build(WORK);
    writeFileSync(STAMP, stamp);
  }
  cpSync(`${WORK}/out`, folder, { recursive: true });
  cpSync("src/favicon.svg", `${folder}/favicon.svg`);
  // As text too, for `dunlin manual` and the packages. VitePress has given the pictures names of their own.
  for (const [name, content] of files) if (!name.endsWith(".png")) writeFileSync(`${folder}/${name}`, content);
  const modules = JSON.parse(readFileSync(`${WORK}/modules.json`, "utf8")) as string[];
  return modules.filter((id) => id.startsWith("/")).map((id) => relative(".", id.replace(/\?.*/, "")));
}

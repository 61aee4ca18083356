// Bundles src into dist: the page, its assets with hashed names, the manual, and the licenses of the libraries in them.

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, relative } from "node:path";
import { build, type Metafile } from "esbuild";
import { render } from "./manual/render.ts";

const ENTRIES = ["src/main.tsx", "src/favicon.svg"];
const NOTICE_FILE = /\/((un)?licen[cs]e|copying|notice|authors)[^/]*$/i;

const urlOf = (output: string): string => output.replace(/^dist/, "");

function page({ outputs }: Metafile): string {
  const all = Object.entries(outputs);
  const [script, main] = all.find(([, output]) => output.entryPoint === ENTRIES[0]) ?? [];
  const [icon] = all.find(([name]) => name.endsWith(".svg")) ?? [];
  if (!script || !main?.cssBundle || !icon) throw new Error("the bundle has no entry point");
  const chunks = main.imports.filter(({ kind }) => kind === "import-statement");
  const tags = [
    `<link rel="icon" href="${urlOf(icon)}" />`,
    `<link rel="stylesheet" href="${urlOf(main.cssBundle)}" />`,
    ...chunks.map(({ path }) => `<link rel="modulepreload" href="${urlOf(path)}" />`),
    `<script type="module" src="${urlOf(script)}"></script>`,
  ];
  return readFileSync("src/index.html", "utf8").replace("<!-- assets -->", tags.join("\n    "));
}

/** The files with notices in a package's folder, in its `docs`, and on the way to each of its bundled files. */
function noticeFiles(folder: string, inputs: string[]): string[] {
  const above = (path: string): string[] => (path === folder ? [] : [dirname(path), ...above(dirname(path))]);
  const folders = [...new Set([...inputs.flatMap(above), `${folder}/docs`])].filter(existsSync);
  const files = folders.flatMap((at) => readdirSync(at).map((file) => `${at}/${file}`));
  return files.filter((file) => NOTICE_FILE.test(file) && !/\.([cm]?js|map|ts)$/.test(file)).sort();
}

/** Minifying removes these comments, and some have terms that are in no other file. */
function copyrightComments(inputs: string[]): string[] {
  const sources = inputs.filter((input) => /\.([cm]?js|css)$/.test(input)).map((input) => readFileSync(input, "utf8"));
  const comments = sources.flatMap((source) => source.match(/^\/\*[^]*?\*\/|(^\/\/.*\n)+/gm) ?? []);
  return [...new Set(comments.filter((comment) => /copyright|©|\(c\) \d{4}/i.test(comment)))];
}

/** For a package that was published without a license file. */
function standardTerms(name?: string, license?: string): string {
  if (license === "Unlicense") return "Its authors have dedicated it to the public domain: https://unlicense.org";
  if (license !== "MIT") throw new Error(`the package ${name} has no license file`);
  const text = readFileSync("node_modules/react/LICENSE", "utf8");
  return `--- MIT (standard text: the package has no file)\n\n${text.slice(text.indexOf("Permission is"))}`;
}

function notice(folder: string, inputs: string[]): string {
  const manifest = JSON.parse(readFileSync(`${folder}/package.json`, "utf8")) as Record<string, string>;
  const [{ name, version, license }, files] = [manifest, noticeFiles(folder, inputs)];
  const comments = copyrightComments(inputs);
  const terms = files.length === 0 ? [standardTerms(name, license)] : [];
  return [
    `${name} ${version} (${license}), https://www.npmjs.com/package/${name}/v/${version}`,
    ...files.map((file) => `--- ${relative(folder, file)}\n\n${readFileSync(file, "utf8")}`),
    ...terms,
    ...(comments.length > 0 ? ["--- Notices in its source files", ...comments] : []),
  ].join("\n\n");
}

function licenses(inputs: string[]): string {
  const paths = [...new Set(inputs)].sort();
  const folderOf = (input: string): string | undefined => input.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0];
  const folders = [...new Set(paths.flatMap((path) => folderOf(path) ?? []))];
  const notices = folders.map((folder) =>
    notice(
      folder,
      paths.filter((path) => folderOf(path) === folder),
    ),
  );
  const introduction =
    "The portal and the manual of Dunlin contain these libraries, unchanged. The source code of each is at its address.";
  return [introduction, ...notices].join(`\n\n${"=".repeat(80)}\n`);
}

rmSync("dist", { recursive: true, force: true });
mkdirSync("dist");
const { metafile } = await build({
  entryPoints: ENTRIES,
  outdir: "dist/assets",
  entryNames: "[name]-[hash]",
  chunkNames: "[name]-[hash]",
  publicPath: "/assets",
  loader: { ".woff2": "file", ".svg": "copy" },
  define: { "process.env.NODE_ENV": '"production"' },
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: "es2022",
  legalComments: "none",
  metafile: true,
  logLevel: "warning",
});
writeFileSync("dist/index.html", page(metafile));
writeFileSync("dist/licenses.txt", licenses([...Object.keys(metafile.inputs), ...(await render("dist/docs"))]));

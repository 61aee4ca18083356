// Bundles src into dist: the page, its assets with hashed names, and the licenses of the libraries in them.

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { build, type Metafile } from "esbuild";

const ENTRIES = ["src/main.tsx", "src/favicon.svg"];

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

function licenses({ inputs }: Metafile): string {
  const folders = new Set(
    Object.keys(inputs).flatMap((input) => input.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0] ?? []),
  );
  const notices = [...folders].sort().map((folder) => {
    const { name, version, license } = JSON.parse(readFileSync(`${folder}/package.json`, "utf8")) as Record<
      string,
      string
    >;
    const files = [folder, `${folder}/docs`].filter(existsSync).flatMap((at) =>
      readdirSync(at)
        .filter((file) => /^(un)?licen[cs]e/i.test(file))
        .map((file) => `${at}/${file}`),
    );
    const heading = `${name} ${version} (${license}), https://www.npmjs.com/package/${name}`;
    return [heading, ...files.map((file) => readFileSync(file, "utf8"))].join("\n\n");
  });
  return ["The portal of Dunlin contains these libraries, unchanged.", ...notices].join(`\n\n${"=".repeat(80)}\n`);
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
writeFileSync("dist/licenses.txt", licenses(metafile));

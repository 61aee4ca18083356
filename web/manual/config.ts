// How VitePress renders the manual.

import { readFileSync, writeFileSync } from "node:fs";
import { defineConfig, type UserConfig } from "vitepress";
import { groups } from "./sources.ts";

/** Where controllers serve it. Messages of older releases name pages as `docs/NAME.md`. */
const BASE = "/docs/";

/**
 * Commands are long: on a laptop the outline gives way to them, and becomes the menu that narrow screens have. Code in the colour of links
 * would be taken for one, and an option must not break after its dashes.
 */
const STYLE = `html:root { --vp-layout-max-width: 1600px; --vp-code-color: var(--vp-c-text-1); --vp-code-font-size: 13px; }
  #app .VPDoc .content-container { max-width: 960px; }
  .vp-doc :not(pre, a, h1, h2, h3) > code { display: inline-block; max-width: 100%; padding-block: 0; }
  @media (width < 1600px) { #app .VPDoc .aside { display: none; } #app .VPLocalNav { display: block; } }`;

/** As GitHub makes anchors, so that one link works there and here. */
const slugify = (heading: string): string =>
  heading
    .toLowerCase()
    .replace(/[^\p{L}\p{N} _-]/gu, "")
    .replaceAll(" ", "-");

/** Controllers let no inline script run, so each becomes a file. */
function withoutInlineScripts(html: string, outDir: string): string {
  return html.replace(/<script id="([a-z-]+)">(.*?)<\/script>/gs, (_, id: string, code: string) => {
    writeFileSync(`${outDir}/${id}.js`, code);
    return `<script src="${BASE}${id}.js"></script>`;
  });
}

/** `folder` has the pages. The paths of the modules that readers get are written to `modules.json` there, for their licenses. */
export const config = (folder: string): UserConfig =>
  defineConfig({
    title: "Dunlin",
    description: "The manual of Dunlin",
    base: BASE,
    outDir: `${folder}/out`,
    metaChunk: true,
    head: [
      ["link", { rel: "icon", href: `${BASE}favicon.svg` }],
      ["style", {}, STYLE],
    ],
    markdown: {
      html: false,
      // The URLs in help texts are placeholders.
      linkify: false,
      attrs: { disable: true },
      anchor: { slugify },
      // `{{name}}` in a page is text, not an expression of Vue.
      config(md) {
        const render = md.renderer.rules.code_inline;
        md.renderer.rules.code_inline = (...call) => render?.(...call).replace("<code", "<code v-pre") ?? "";
      },
    },
    transformHtml: (html, _, { siteConfig }) => withoutInlineScripts(html, siteConfig.outDir),
    themeConfig: {
      logo: "/favicon.svg",
      sidebar: groups(readFileSync(`${folder}/index.md`, "utf8")).map((group, at) => ({ ...group, collapsed: at > 0 })),
      outline: [2, 3],
      search: {
        provider: "local",
        options: { detailedView: true, miniSearch: { searchOptions: { combineWith: "AND" } } },
      },
    },
    vite: {
      logLevel: "error",
      build: { chunkSizeWarningLimit: Infinity },
      plugins: [
        {
          name: "list-modules",
          generateBundle(_, bundle) {
            if (!Object.keys(bundle).some((name) => name.startsWith("assets/app."))) return;
            const chunks = Object.values(bundle).filter((output) => output.type === "chunk");
            writeFileSync(`${folder}/modules.json`, JSON.stringify(chunks.flatMap((chunk) => chunk.moduleIds)));
          },
        },
      ],
    },
  });

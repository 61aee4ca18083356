// The pages of the manual, from the Markdown files of the repository. The README is the first page, and its tables are the sidebar.

import { readdirSync, readFileSync } from "node:fs";

const ROOT = `${import.meta.dirname}/../..`;
/** The pages outside `docs`, by their paths in the repository. */
const OUTSIDE: Record<string, string> = {
  "README.md": "index.md",
  "SECURITY.md": "security.md",
  "web/README.md": "portal-source.md",
};
/** A line by which a test finds its part of a page. */
const MARKER = /^<!--.*-->\n/gm;
const LINK = /(!?)\[([^\]]*)\]\((?![a-z]+:|#)([^)#\s]+)(#[^)\s]*)?\)/g;

export interface Group {
  text: string;
  items: { text: string; link: string }[];
}

/** A link to a file that is not a part of the manual becomes its text, and the file's path in the repository. */
function relinked(text: string, path: string, names: Map<string, string>): string {
  return text.replace(LINK, (_, bang: string, label: string, target: string, anchor = "") => {
    const file = new URL(target, `file:///${path}`).pathname.slice(1);
    const name = names.get(file);
    if (name) return `${bang}[${label}](./${name}${anchor})`;
    if (file.startsWith("docs/")) throw new Error(`${path} links to ${file}, which does not exist`);
    return file.endsWith(label.replaceAll("`", "")) ? `\`${file}\`` : `${label} (\`${file}\`)`;
  });
}

/** The content of each file of the manual, by its name. */
export function sources(): Map<string, Buffer> {
  const inside = readdirSync(`${ROOT}/docs`).map((name): [string, string] => [`docs/${name}`, name.toLowerCase()]);
  const names = new Map([...Object.entries(OUTSIDE), ...inside.sort()]);
  const read = (path: string): Buffer => {
    const content = readFileSync(`${ROOT}/${path}`);
    return path.endsWith(".md") ? Buffer.from(relinked(content.toString().replace(MARKER, ""), path, names)) : content;
  };
  return new Map([...names].map(([path, name]) => [name, read(path)]));
}

/** A group for each `###` below "Documentation" on the first page, with the pages that its table begins its rows with. */
export function groups(index: string): Group[] {
  const sections = index.slice(index.indexOf("\n## Documentation")).split("\n### ").slice(1);
  return sections.map((section) => ({
    text: section.slice(0, section.indexOf("\n")),
    items: [...section.matchAll(/^\| \[([^\]]+)\]\(\.(\/[^)]+)\.md\)/gm)].map(([, text = "", link = ""]) => ({
      text,
      link,
    })),
  }));
}

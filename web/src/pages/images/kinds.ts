import type { Schema } from "../../api/types";
import type { Source } from "../create/draft";

export const isIso = ({ metadata, spec }: Schema["Image"]): boolean =>
  spec.format === "raw" && [metadata.name, spec.source ?? ""].some((name) => /[.-]iso$/i.test(name));

/** Any image may be an installer, whatever it is called, but those that look like one come first. */
export function namesFor(
  source: Source,
  images: Schema["Image"][] = [],
  templates: Schema["Template"][] = [],
): string[] {
  const made = new Set(templates.flatMap(({ spec }) => spec.versions.flatMap((version) => version.images ?? [])));
  const own = images.filter(({ metadata, spec }) => !spec.cloned_from && !made.has(metadata.name));
  const [isos, disks] = [own.filter(isIso), own.filter((image) => !isIso(image))];
  const offered = {
    template: templates,
    iso: [...isos, ...disks.filter(({ spec }) => spec.format === "raw")],
    image: [...disks, ...isos],
  }[source];
  return offered.map(({ metadata }) => metadata.name);
}

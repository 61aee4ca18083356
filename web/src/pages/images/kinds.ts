import type { Schema } from "../../api/types";

export const isIso = ({ metadata, spec }: Schema["Image"]): boolean =>
  spec.format === "raw" && [metadata.name, spec.source ?? ""].some((name) => /[.-]iso$/i.test(name));

// Fields that choose among objects of the cluster.

import type { ComponentProps, ReactNode } from "react";
import { ANYWHERE, useCan, useProjects } from "../api/account";
import { useAll } from "../api/objects";
import type { Kind } from "../api/types";
import { mib } from "../format";
import { Select, type Option } from "../ui/Form";

type Props = Partial<Omit<ComponentProps<typeof Select>, "options">>;

/** The shared pools that hold files. `none` is the label for choosing none of them. */
export function PoolSelect({ none, ...select }: Props & { none?: string }): ReactNode {
  const all = useAll("Pool", {}, useCan()("read", "Pool", ANYWHERE)).data ?? [];
  const shared = all.filter(({ spec }) => !spec.local && !spec.iscsi);
  const options = shared.map(({ metadata: { name }, status: { room } }): Option => [
    name,
    room?.free_mib ? `${name} (${mib(room.free_mib)} free)` : name,
  ]);
  const hint = !none && shared.length === 0 ? "There is no shared pool yet. Add one under Storage." : select.hint;
  return (
    <Select
      name="pool"
      label="Storage pool"
      required={!none}
      {...select}
      hint={hint}
      options={none ? [["", none], ...options] : options}
    />
  );
}

/** The projects in which the user may create this. Images and templates can be public instead. */
export function ProjectSelect({ kind, ...select }: Props & { kind: Kind }): ReactNode {
  const mayPublish = useCan()("create", kind) && (kind === "Image" || kind === "Template");
  const options: Option[] = [
    ...useProjects("create", kind),
    ...(mayPublish ? [["", "Public: every project can read it"] as const] : []),
  ];
  return <Select name="project" label="Project" {...select} options={options} />;
}

/** The names of all objects of a kind, if the user may list them. */
export function useNames(kind: Kind): string[] {
  return (
    useAll(kind, { fields: "metadata.name" }, useCan()("read", kind, ANYWHERE)).data?.map(
      ({ metadata }) => metadata.name,
    ) ?? []
  );
}

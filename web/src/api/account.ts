// Who is logged in, what they may do, and the project that they look at.

import { useQuery, type UseQueryResult } from "@tanstack/react-query";
import { remembered } from "../store";
import { api, result } from "./client";
import { useAll } from "./objects";
import type { Kind, Schema, Verb } from "./types";

/** Members see no changes of bindings, so their rights are read again at this interval. */
const RIGHTS_INTERVAL_MS = 30_000;

/** Stands for "in at least one project". */
export const ANYWHERE = Symbol("anywhere");

/** Without a project: in the whole cluster. */
export type Can = (verb: Verb, kind: Kind, project?: string | null | typeof ANYWHERE) => boolean;

/** The project that lists are narrowed to. Empty: all. */
export const currentProject = remembered("project");

export function useAccount(): UseQueryResult<Schema["Account"]> {
  return useQuery({
    queryKey: ["account"],
    queryFn: () => result(api.GET("/v1/account")),
    meta: { kinds: ["Binding", "Role", "User", "Project"] },
    staleTime: RIGHTS_INTERVAL_MS,
    refetchInterval: RIGHTS_INTERVAL_MS,
  });
}

export function useCan(): Can {
  const rights = useAccount().data?.rights ?? [];
  return (verb, kind, project) =>
    rights.some(
      (right) =>
        right.kind === kind &&
        (!right.project || project === ANYWHERE || right.project === project) &&
        (right.verbs.includes(verb) || right.verbs.includes("any")),
    );
}

/** The projects in which the user may do this, the current one first. */
export function useProjects(verb: Verb, kind: Kind): string[] {
  const can = useCan();
  const listed = useAll("Project", { fields: "metadata.name" }, can("read", "Project", ANYWHERE)).data ?? [];
  const own = useAccount().data?.rights.flatMap(({ project }) => project ?? []) ?? [];
  const names = [currentProject.get() || "default", ...listed.map(({ metadata }) => metadata.name), ...own];
  return [...new Set(names)].filter((name) => can(verb, kind, name));
}

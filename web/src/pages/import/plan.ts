// Has a controller plan the import of a package.

import { keepPreviousData, useQuery, type UseQueryResult } from "@tanstack/react-query";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import type { Package } from "./package";

export type ImportOptions = Schema["ImportOptions"];
export type Planned = Schema["PlanImportResponse"];

export const plan = ({ request }: Package, options: ImportOptions): Promise<Planned> =>
  result(api.POST("/v1/vm-imports/plan", { body: { ...request, options } }));

export function usePlan(pack: Package, options: ImportOptions): UseQueryResult<Planned> {
  return useQuery({
    queryKey: ["import", "plan", pack.request, options],
    queryFn: () => plan(pack, options),
    placeholderData: keepPreviousData,
    meta: { kinds: ["Network"] },
    gcTime: 0,
  });
}

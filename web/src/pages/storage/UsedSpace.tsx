// The space that a disk takes in its storage, which hosts measure on request.

import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import { bytes } from "../../format";
import { None } from "../../ui/display";
import { perform } from "../../ui/Toasts";

/** In Ceph each measurement runs programs on a host. */
const FRESH_MS = 60_000;

export function UsedSpace({ vm, disk }: { vm: string; disk: string }): ReactNode {
  const { data } = useQuery({
    queryKey: ["disk-usage", vm],
    queryFn: ({ signal }) => result(api.GET("/v1/vms/{name}/disk-usage", { params: { path: { name: vm } }, signal })),
    staleTime: FRESH_MS,
  });
  const usage = data?.disks.find(({ name, kept }) => !kept && name === disk);
  return <span title={usage?.problem}>{usage?.space ? bytes(usage.space.used_bytes) : <None />}</span>;
}

export function measureVolume({ metadata: { name, uid } }: Schema["Volume"]): void {
  perform(
    result(api.GET("/v1/volumes/{name}/disk-usage", { params: { path: { name: uid } } })),
    ({ disks: [usage] }) =>
      usage?.space ? `${name} takes ${bytes(usage.space.used_bytes)}` : `${name} cannot be measured: ${usage?.problem}`,
  );
}

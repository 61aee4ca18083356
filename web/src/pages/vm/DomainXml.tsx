import { useQuery } from "@tanstack/react-query";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import { named } from "../../api/objects";
import type { Vm } from "../../api/types";
import { CopyButton } from "../../ui/Button";
import { Panel } from "../../ui/Page";
import { Loaded } from "../../ui/states";

export function DomainXml({ vm }: { vm: Vm }): ReactNode {
  const { uid } = vm.metadata;
  const query = useQuery({
    queryKey: ["xml", uid],
    queryFn: () => result(api.GET("/v1/vms/{name}/xml", { ...named(uid), parseAs: "text" })),
    meta: { kinds: ["Vm"], costly: true },
  });
  return (
    <Panel title="Domain XML for libvirt" actions={query.data && <CopyButton text={query.data} what="the XML" />}>
      <Loaded query={query}>{(xml) => <pre>{xml}</pre>}</Loaded>
    </Panel>
  );
}

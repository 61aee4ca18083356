// The addresses that the cluster hands out to projects.

import { Pencil } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import type { Fields } from "../../api/edit";
import type { Schema } from "../../api/types";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { Facts } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { Input } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import type { Values } from "../../ui/values";

type Cluster = Schema["Cluster"];

const rangesOf = (values: Values): Fields<Cluster> => ({
  spec: {
    networking: { floating_range: values.optional("floating_range"), project_range: values.optional("project_range") },
  },
});

export function EditAddressRanges({ cluster }: { cluster: Cluster }): ReactNode {
  const { floating_range, project_range } = cluster.spec.networking ?? {};
  return (
    <EditDialog title="Address ranges" object={cluster} read={rangesOf} onSaved={() => "Changed the settings"}>
      <Input
        name="floating_range"
        label="Floating addresses"
        placeholder="First-last"
        hint="Unused addresses on the hosts' LAN."
        defaultValue={floating_range ?? ""}
      />
      <Input
        name="project_range"
        label="Subnets of projects"
        placeholder="10.128.0.0/12"
        hint="Members can create overlays out of this range."
        defaultValue={project_range ?? ""}
      />
    </EditDialog>
  );
}

export function AddressRanges({ cluster }: { cluster: Cluster }): ReactNode {
  const { floating_range, project_range } = cluster.spec.networking ?? {};
  const edit = useCan()("update", "Cluster") && (
    <Button
      icon={Pencil}
      aria-label="Edit address ranges"
      onClick={() => openDialog(<EditAddressRanges cluster={cluster} />)}
    >
      Edit
    </Button>
  );
  return (
    <Panel title="Address ranges" actions={edit}>
      <Facts
        facts={{ "Floating addresses": floating_range ?? "none", "Subnets of projects": project_range ?? "none" }}
      />
    </Panel>
  );
}

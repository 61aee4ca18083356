import type { ReactNode } from "react";
import type { Fields } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Vm } from "../../api/types";
import { count } from "../../format";
import { Facts } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Notice } from "../../ui/states";
import type { Values } from "../../ui/values";
import { cloudInitOf } from "../create/cloudInit";
import { CloudConfigFields, LoginFields } from "../create/CloudInitFields";
import { EditButton } from "./EditButton";
import { EditVmDialog } from "./EditVmDialog";

const read = (values: Values): Fields<Vm> => ({ spec: { cloud_init: cloudInitOf(values) } });

function EditCloudInit({ vm }: { vm: Vm }): ReactNode {
  const settings = plannedSpec(vm).cloud_init;
  return (
    <EditVmDialog title={`Cloud-init of ${vm.metadata.name}`} {...{ vm, read }}>
      <Notice tone="info">
        A guest applies most of this only at its first boot. To repeat that, run <code>cloud-init clean</code> in it
        before the next start.
      </Notice>
      <LoginFields settings={settings} />
      <CloudConfigFields settings={settings} />
    </EditVmDialog>
  );
}

export function CloudInit({ vm }: { vm: Vm }): ReactNode {
  const settings = plannedSpec(vm).cloud_init;
  const facts = settings && {
    User: settings.user || "That of the image",
    "SSH keys": count(settings.ssh_keys?.length ?? 0, "key"),
    "User data": settings.user_data ? "Set, and hidden" : "None",
    Network: settings.network_config ? "Custom configuration" : "From the network cards",
  };
  return (
    <Panel title="Cloud-init" actions={<EditButton vm={vm} form={EditCloudInit} what="cloud-init" />}>
      {facts ? <Facts facts={facts} /> : <p className="muted">The guest gets no user, keys or user data.</p>}
    </Panel>
  );
}

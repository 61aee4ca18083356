import type { ReactNode } from "react";
import type { Vm } from "../../api/types";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, Input } from "../../ui/Form";
import { labelsText } from "../../ui/quoting";
import { HostSelect } from "../choices";
import { hostRulesOf, preferencesText } from "./hostRules";
import { rulesOf } from "./rules";

export function EditHostRules({ vm }: { vm: Vm }): ReactNode {
  const { host, host_labels, prefers, tolerates, resources, ...placement } = vm.spec.placement ?? {};
  return (
    <EditDialog
      title={`Hosts for ${vm.metadata.name}`}
      object={vm}
      read={(values) => ({ spec: { placement: hostRulesOf(values) } })}
    >
      <HostSelect label="Only on this host" none="Any host" current={host} />
      <Input
        name="host_labels"
        label="Required host labels"
        placeholder="disk=ssd"
        defaultValue={labelsText(host_labels)}
      />
      <Input
        name="prefers"
        label="Preferred host labels"
        placeholder="disk=ssd:60"
        hint="Each with a weight from 1 to 100."
        defaultValue={preferencesText(prefers)}
      />
      <Input name="tolerates" label="Tolerated taints" placeholder="gpu=yes" defaultValue={labelsText(tolerates)} />
      <Input
        name="resources"
        label="Devices and licences"
        placeholder="device/gpu=1, licence/db=1"
        defaultValue={labelsText(resources)}
      />
      {rulesOf(placement).length > 0 && (
        <Checkbox
          name="project_only"
          label="Its affinity rules match only VMs of its project"
          defaultChecked={placement.project_only}
        />
      )}
      <Checkbox
        name="no_balancing"
        label="Exclude from balancing"
        hint="A drain still migrates it."
        defaultChecked={placement.no_balancing}
      />
      <Checkbox
        name="shut_down_for_maintenance"
        label="Shut down for maintenance"
        hint="Only if it cannot leave its host. It is started afterwards."
        defaultChecked={placement.shut_down_for_maintenance}
      />
    </EditDialog>
  );
}

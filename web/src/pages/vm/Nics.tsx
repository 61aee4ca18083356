import { Network, Pencil, Plus, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { saveVmEdit } from "../../api/edit";
import { plannedSpec } from "../../api/nextStart";
import type { Schema, Vm } from "../../api/types";
import { confirm } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { DialogButton } from "../../ui/DialogButton";
import { None, Tags } from "../../ui/display";
import type { Actions } from "../../ui/Menu";
import { Panel } from "../../ui/Page";
import { Empty } from "../../ui/states";
import { Table } from "../../ui/Table";
import { perform } from "../../ui/Toasts";
import { useNetworks } from "../create/network";
import { networkOf } from "../create/nic";
import { limitsText, networkText, NIC_LIMITS, vlanText } from "./devices";
import { deviceMenu, type DevicesProps } from "./deviceTable";
import { AddNic, EditNic } from "./nicForms";

type Nic = Schema["Nic"];

function actionsOf(vm: Vm, nic: Nic): Actions {
  const replace = (nics: Nic[]): Promise<void> => saveVmEdit(vm, { spec: { nics: [nic] } }, { spec: { nics } });
  const remove = (): void =>
    confirm({
      title: `Remove the card ${nic.mac}?`,
      submit: "Remove",
      consequence: "The guest loses its connections through this card.",
      run: () => replace([]),
    });
  const toggleLink = (): void =>
    perform(replace([{ ...nic, link_down: !nic.link_down }]), nic.link_down ? "Connected" : "Disconnected");
  return [
    { label: "Edit", icon: Pencil, run: () => openDialog(<EditNic {...{ vm, nic }} />) },
    { label: nic.link_down ? "Connect" : "Disconnect", icon: Network, run: toggleLink },
    { label: "Remove", icon: Trash2, run: remove },
  ];
}

export function Nics({ vm, mayEdit }: DevicesProps): ReactNode {
  const [{ nics = [] }, networks] = [plannedSpec(vm), useNetworks()];
  const vlan = (nic: Nic): string => vlanText(nic, networkOf(nic, networks)?.spec);
  const limits = (nic: Nic): string => limitsText(NIC_LIMITS, nic.limits);
  const ipOf = ({ mac }: Nic): ReactNode => {
    const port = vm.status.ports?.find((port) => port.mac === mac);
    return port?.floating ? `${port.ip}, floating ${port.floating}` : (port?.ip ?? <None />);
  };
  const add = mayEdit && (
    <DialogButton icon={Plus} dialog={<AddNic vm={vm} />}>
      Add card
    </DialogButton>
  );
  return (
    <Panel title="Network cards" actions={add} isFlush>
      {nics.length === 0 ? (
        <Empty icon={Network} title="No network cards" />
      ) : (
        <Table
          label="Network cards"
          rows={nics}
          keyOf={({ mac }) => mac ?? ""}
          columns={[
            { title: "MAC address", cell: ({ mac }) => <span className="address">{mac}</span> },
            { title: "Network", cell: (nic) => networkText(nic) + (nic.link_down ? ", disconnected" : "") },
            nics.some(vlan) && { title: "VLAN", cell: (nic) => vlan(nic) || <None /> },
            { title: "Address", cell: (nic) => <span className="address">{ipOf(nic)}</span> },
            { title: "Security groups", look: "minor", cell: ({ groups = [] }) => <Tags items={groups} /> },
            { title: "Model", look: "minor", cell: ({ model }) => model },
            nics.some(limits) && { title: "Limits", look: "minor", cell: (nic) => limits(nic) || <None /> },
            mayEdit &&
              deviceMenu<Nic>(
                ({ mac }) => mac ?? "",
                (nic) => actionsOf(vm, nic),
              ),
          ]}
        />
      )}
    </Panel>
  );
}

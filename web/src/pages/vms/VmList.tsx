import { Monitor } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan, useProjects } from "../../api/account";
import { namesOf, useLoads } from "../../api/load";
import type { Vm } from "../../api/types";
import { count, mib } from "../../format";
import { Labels, None, ObjectLink, Status, Usage } from "../../ui/display";
import { menuColumn, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Columns } from "../../ui/Table";
import { actionsOf } from "./actions";
import { BulkActions } from "./BulkActions";
import { Addresses, stateOfVm } from "./facts";

export function VmList({ project = "", host }: { project?: string; host?: string }): ReactNode {
  const can = useCan();
  // A search is much cheaper for the server than a selector, and leaves it few VMs to look at.
  const listing = useListing("Vm", { project, search: host, field_selector: host && `status.host_name=${host}` });
  const vms = listing.query.data?.items ?? [];
  const loads = useLoads("vms", {
    names: namesOf(vms.filter(({ status }) => status.phase === "Running")),
    limit: vms.length,
  })?.byName;
  const hasProjects = useProjects("read", "Vm").length > 1;
  const [keys, setKeys] = useState(new Set<string>());
  const loadOf = ({ metadata, status }: Vm) =>
    status.phase === "Running" ? loads?.get(metadata.name)?.load : undefined;
  const cpu = (vm: Vm, load = loadOf(vm)): ReactNode =>
    load ? (
      <Usage value={load.cpu_milli} max={(vm.spec.cpus ?? 1) * 1000} />
    ) : (
      <span className="muted">{count(vm.spec.cpus ?? 1, "vCPU")}</span>
    );
  const memory = (vm: Vm, load = loadOf(vm)): ReactNode =>
    load ? (
      <Usage value={load.mem_mib} max={vm.spec.mem_mib} text={mib(vm.spec.mem_mib)} isProgress />
    ) : (
      <span className="muted">{mib(vm.spec.mem_mib)}</span>
    );
  const columns: Columns<Vm> = [
    {
      title: "Name",
      sort: "name",
      cell: ({ metadata }) => (
        <b>
          <ObjectLink kind="Vm" name={metadata.name} />
        </b>
      ),
    },
    { title: "State", sort: "phase", cell: (vm) => <Status state={stateOfVm(vm)} /> },
    { title: "Address", cell: (vm) => <Addresses vm={vm} limit={1} /> },
    !host &&
      can("read", "Host") && {
        title: "Host",
        sort: "host",
        cell: ({ status }) => <ObjectLink kind="Host" name={status.host_name} />,
      },
    hasProjects &&
      !project && { title: "Project", sort: "project", look: "minor", cell: ({ spec }) => spec.project ?? "default" },
    { title: "CPU", sort: "cpus", cell: cpu },
    { title: "Memory", sort: "memory", cell: memory },
    {
      title: "Labels",
      look: "minor",
      cell: ({ metadata }) => (metadata.labels ? <Labels labels={metadata.labels} /> : <None />),
    },
    menuColumn((vm) => actionsOf(vm, can)),
  ];
  // Only what is on the screen is acted on.
  const selected = vms.filter(({ metadata }) => keys.has(metadata.name));
  const mayAct = vms.some(({ spec }) =>
    (["operate", "delete"] as const).some((verb) => can(verb, "Vm", spec.project ?? "default")),
  );
  return (
    <ObjectList
      noun="VMs"
      {...{ listing, columns }}
      selection={mayAct ? { keys, onChange: setKeys } : undefined}
      tools={selected.length > 0 && <BulkActions vms={selected} onDone={() => setKeys(new Set())} />}
      empty={
        <Empty icon={Monitor} title={host ? "No VM is on this host" : "No VMs yet"}>
          {!host && "A VM is made from an image, an ISO or a template."}
        </Empty>
      }
    />
  );
}

import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { useAll } from "../../api/objects";
import { Button } from "../../ui/Button";
import { None, Status } from "../../ui/display";
import { useHostSummaries } from "../hosts/summaries";
import { actionOf } from "../vms/actions";
import { MIGRATE } from "../vms/operations";
import { labelOf, violator, type SharedRule } from "./rules";

/** Whether the running VMs meet a rule now. Without the right to read hosts, racks and zones are not known. */
export function RuleState({ shared }: { shared: SharedRule }): ReactNode {
  const [can, hosts, { over = "host" }] = [useCan(), useHostSummaries().data, shared.rule];
  const query = {
    project: shared.isProjectOnly ? shared.project : undefined,
    label_selector: labelOf(shared.rule).join("="),
    fields: "metadata.name,status.phase,status.host_name",
  };
  const labelled = useAll("Vm", query).data;
  const placeOf = (host: string): string => {
    const { zone, rack } = (over !== "host" && hosts?.find(({ metadata }) => metadata.name === host)?.spec) || {};
    return over === "zone" ? (zone ?? "") : rack ? `rack ${rack}` : host;
  };
  if (!labelled || (over !== "host" && !hosts)) return <None />;
  const vm = violator(shared, labelled, placeOf);
  return (
    <span className="status">
      <Status state={vm ? "Warning" : "Fine"} isIconOnly />
      {vm ? "Not met" : "Met"}
      {vm && can("operate", "Vm", shared.project) && (
        <Button onClick={actionOf(MIGRATE, vm).run}>Migrate {vm.metadata.name}</Button>
      )}
    </span>
  );
}

import { Import, Plus, ScanSearch, Split } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { ANYWHERE, currentProject, useCan } from "../api/account";
import { useStore } from "../store";
import { Page } from "../ui/Page";
import { VmList } from "./vms/VmList";

export default function Vms(): ReactNode {
  const can = useCan();
  const create = can("create", "Vm", ANYWHERE) && (
    <>
      {can("operate", "Host") && (
        <Link className="button" href="/adopt">
          <ScanSearch />
          Adopt
        </Link>
      )}
      <Link className="button" href="/import">
        <Import />
        Import
      </Link>
      <Link className="button accent" href="/create">
        <Plus />
        Create VM
      </Link>
    </>
  );
  return (
    <Page
      title="VMs"
      actions={
        <>
          <Link className="button" href="/rules">
            <Split />
            Placement rules
          </Link>
          {create}
        </>
      }
    >
      <VmList project={useStore(currentProject)} />
    </Page>
  );
}

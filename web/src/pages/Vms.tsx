import { Import, Plus } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { ANYWHERE, currentProject, useCan } from "../api/account";
import { useStore } from "../store";
import { Page } from "../ui/Page";
import { VmList } from "./vms/VmList";

export default function Vms(): ReactNode {
  const create = useCan()("create", "Vm", ANYWHERE) && (
    <>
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
    <Page title="VMs" actions={create}>
      <VmList project={useStore(currentProject)} />
    </Page>
  );
}

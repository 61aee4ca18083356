import { Plus } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { Button } from "../ui/Button";
import { openDialog } from "../ui/Dialog";
import { Page, Segments } from "../ui/Page";
import { useParam } from "../url";
import { AddHost } from "./hosts/AddHost";
import { Balance } from "./hosts/Balance";
import { HeatMap } from "./hosts/HeatMap";
import { HostList } from "./hosts/HostList";

const VIEWS = [
  ["table", "Table"],
  ["map", "Heat map"],
  ["balance", "Balancing"],
] as const;

export default function Hosts(): ReactNode {
  const [view, setView] = useParam("view", "table");
  const add = useCan()("create", "Host") && (
    <Button tone="accent" icon={Plus} onClick={() => openDialog(<AddHost />)}>
      Add host
    </Button>
  );
  return (
    <Page
      title="Hosts"
      actions={
        <>
          <Segments label="View" options={VIEWS} value={view} onChange={setView} />
          {add}
        </>
      }
    >
      {view === "map" ? <HeatMap /> : view === "balance" ? <Balance /> : <HostList />}
    </Page>
  );
}

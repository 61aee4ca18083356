import { Plus, Wrench } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../api/account";
import { Button } from "../ui/Button";
import { openDialog } from "../ui/Dialog";
import { Page, Segments } from "../ui/Page";
import { useParam } from "../url";
import { MaintenanceNotice } from "./activity/Tasks";
import { AddHost } from "./hosts/AddHost";
import { Balance } from "./hosts/Balance";
import { Capacity } from "./hosts/Capacity";
import { DeviceClasses } from "./hosts/DeviceClasses";
import { HeatMap } from "./hosts/HeatMap";
import { HostList } from "./hosts/HostList";
import { Maintain } from "./hosts/Maintain";
import { Selftest } from "./hosts/Selftest";

const VIEWS = [
  ["table", "Table"],
  ["map", "Heat map"],
  ["balance", "Balancing"],
  ["capacity", "Capacity"],
  ["devices", "Devices"],
  ["selftest", "Self-test"],
] as const;

export default function Hosts(): ReactNode {
  const [view, setView] = useParam("view", "table");
  const can = useCan();
  const maintain = can("operate", "Host") && (
    <Button icon={Wrench} onClick={() => openDialog(<Maintain />)}>
      Maintain
    </Button>
  );
  const add = can("create", "Host") && (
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
          {maintain}
          {add}
        </>
      }
    >
      <MaintenanceNotice />
      {view === "map" ? (
        <HeatMap />
      ) : view === "balance" ? (
        <Balance />
      ) : view === "capacity" ? (
        <Capacity />
      ) : view === "devices" ? (
        <DeviceClasses />
      ) : view === "selftest" ? (
        <Selftest />
      ) : (
        <HostList />
      )}
    </Page>
  );
}

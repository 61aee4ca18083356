import { Radar } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan } from "../api/account";
import { api, result } from "../api/client";
import { named, useObject } from "../api/objects";
import type { Schema } from "../api/types";
import { count } from "../format";
import { Prose } from "../remedies/Prose";
import { Button } from "../ui/Button";
import { Facts, None, Status } from "../ui/display";
import { Menu } from "../ui/Menu";
import { Page, Panel, Tabs } from "../ui/Page";
import { Loaded, Notice } from "../ui/states";
import { Table } from "../ui/Table";
import { perform } from "../ui/Toasts";
import { yamlTab } from "../ui/yamlTab";
import { useRoute } from "../url";
import { actionsOf, hostsOf, kindOf, stateOf, type Network } from "./networks/NetworkList";

/** Rows in the table of hosts. Those with a finding come first. */
const HOSTS_MAX = 100;

export default function NetworkPage(): ReactNode {
  const { name, tab } = useRoute();
  const [can, query] = [useCan(), useObject("Network", name)];
  const network = query.data;
  return (
    <Page
      title={name}
      badge={network && <Status state={stateOf(network)} />}
      actions={
        network && (
          <Menu label="More actions" actions={actionsOf(network, can)}>
            More
          </Menu>
        )
      }
    >
      <Loaded query={query}>
        {(shown) => (
          <Tabs
            base={`/networks/${name}`}
            current={tab}
            tabs={[
              { id: "summary", label: "Summary", content: <Summary key={name} network={shown} /> },
              yamlTab(shown, can("update", "Network") && can("operate", "Host")),
            ]}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ network }: { network: Network }): ReactNode {
  const { metadata, spec, status } = network;
  const facts = {
    Kind: kindOf(network),
    Project: spec.project ?? "all",
    Subnets: [spec.subnet, status.subnet6].filter(Boolean).join(", "),
    "DNS names": spec.subnet && !spec.bridge && !spec.uplink && `NAME.${metadata.name}.internal`,
    "Allowed VLANs": spec.trunk,
    "DNS servers": spec.dns?.join(", "),
    Reserved: spec.reserved?.join(", "),
    Encryption: spec.encrypted && "WireGuard",
    MTU: status.mtu,
    "In use by": !spec.host_defined && count(status.nics ?? 0, "NIC"),
    "Connected hosts": hostsOf(network),
  };
  return (
    <>
      <Panel title="Details">
        <Facts facts={facts} />
      </Panel>
      <Hosts network={network} />
    </>
  );
}

function rowsOf({ status }: Network, check?: Schema["NetworkCheck"]) {
  const rows = Object.entries(status.hosts ?? {}).map(([host, { problem, warning }]) => {
    const probed = check?.hosts[host];
    const failure =
      problem ??
      probed?.problem ??
      (probed?.blocked && `guests get no ${probed.blocked.join(", no ")}`) ??
      (probed?.missing && `nothing arrives from ${probed.missing.join(", ")}`);
    const small = check && probed?.mtu && probed.mtu < check.mtu && `packets of ${check.mtu} bytes are lost`;
    const remedies = probed?.remedies?.map((command) => `as root, run: ${command}`) ?? [];
    const findings = [failure, small, !probed?.blocked && warning, ...(probed?.firewall ?? []), ...remedies]
      .filter(Boolean)
      .join("; ");
    return { host, probed, findings, state: failure ? "Failed" : findings ? "Warning" : "Ready" };
  });
  return rows.sort((a, b) => Number(!a.findings) - Number(!b.findings)).slice(0, HOSTS_MAX);
}

function Hosts({ network }: { network: Network }): ReactNode {
  const [check, setCheck] = useState<Schema["NetworkCheck"]>();
  const [isBusy, setBusy] = useState(false);
  const run = (): void => {
    setBusy(true);
    const request = result(api.POST("/v1/networks/{name}/check", named(network.metadata.name)));
    perform(
      request.then(setCheck).finally(() => setBusy(false)),
      "Checked the network",
    );
  };
  const mayCheck = useCan()("operate", "Host") && !network.spec.host_defined;
  const button = (
    <Button icon={Radar} disabled={isBusy} aria-busy={isBusy} onClick={run}>
      Check
    </Button>
  );
  return (
    <>
      {check && !check.passed && <Notice tone="bad">The network does not work between all hosts.</Notice>}
      <Panel title="Hosts" actions={mayCheck && button} isFlush>
        <Table
          label="Hosts"
          rows={rowsOf(network, check)}
          keyOf={({ host }) => host}
          columns={[
            { title: "Host", cell: ({ host }) => <b>{host}</b> },
            { title: "State", cell: ({ state }) => <Status state={state} /> },
            !!check && { title: "Receives from", cell: ({ probed }) => count(probed?.received_from ?? 0, "host") },
            !!check && { title: "MTU", cell: ({ probed }) => probed?.mtu ?? <None /> },
            {
              title: "Findings",
              look: "text",
              cell: ({ findings }) => (findings ? <Prose text={findings} /> : <None />),
            },
          ]}
        />
      </Panel>
    </>
  );
}

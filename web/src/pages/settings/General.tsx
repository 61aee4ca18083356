// The cluster as a whole: its CPU baseline, its feature level, and the backup of its state.

import { ArrowUpCircle, Cpu, Download } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { useAll } from "../../api/objects";
import type { Schema } from "../../api/types";
import { capitalized, datedName } from "../../format";
import { ActionButton, dialogAction } from "../../ui/actions";
import { Button } from "../../ui/Button";
import { Facts } from "../../ui/display";
import { download } from "../../ui/download";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import { Loaded, Notice } from "../../ui/states";
import type { Values } from "../../ui/values";
import { baselineOf } from "./baseline";
import { backupFacts, scheduleBackups } from "./ClusterBackups";
import { ADOPT_DEFAULTS, CORRECT_TIME, SUPPORT_BUNDLE } from "./upkeep";

type Cluster = Schema["Cluster"];

function EditBaseline({ cluster }: { cluster: Cluster }): ReactNode {
  const [model, setModel] = useState(cluster.spec.cpu_baseline ?? "");
  return (
    <EditDialog
      title="CPU baseline"
      object={cluster}
      read={(values) => ({ spec: { cpu_baseline: values.text("cpu_baseline") } })}
      onSaved={() => "VMs get the new CPU model at their next start"}
    >
      <Input
        name="cpu_baseline"
        label="CPU model"
        placeholder="The CPU of each host"
        hint="For VMs without a model of their own. With one that every host supports, they can migrate anywhere."
        value={model}
        onChange={({ target }) => setModel(target.value)}
      />
      <Loaded query={useAll("Host", { fields: "metadata.name,status.capabilities.drivers" })}>
        {(hosts, best = baselineOf(hosts)) =>
          best ? (
            <>
              <Notice tone="info">
                The best model that all hosts support is <code>{best.model}</code>.{" "}
                {best.better && `${best.better.model} is not supported by ${best.better.hosts.join(", ")}.`}
              </Notice>
              <Button onClick={() => setModel(best.model)}>Use this model</Button>
            </>
          ) : (
            <Notice tone="info">
              No model can be recommended: no host has KVM, or the hosts have no model in common.
            </Notice>
          )
        }
      </Loaded>
    </EditDialog>
  );
}

function Upgrade(): ReactNode {
  const upgrade = async (values: Values): Promise<string> => {
    const { steps } = await result(api.POST("/v1/cluster/upgrade", { body: { force: values.flag("force") } }));
    return capitalized(steps.join("; "));
  };
  return (
    <FormDialog shape="box" title="Raise the feature level?" submit="Raise" isDangerous onSubmit={upgrade}>
      <p>
        This turns on the features of the installed release. You cannot go back to an older release afterwards, so back
        up the cluster first.
      </p>
      <Checkbox name="force" label="Force, even if some hosts are disconnected" />
    </FormDialog>
  );
}

export const UPGRADE = dialogAction("Raise feature level", ArrowUpCircle, <Upgrade />);

function BackUpCluster({ name }: { name: string }): ReactNode {
  const save = async (): Promise<undefined> =>
    void download(await result(api.GET("/v1/cluster/backup", { parseAs: "blob" })), `${datedName(name)}.backup`);
  return (
    <FormDialog shape="box" title="Back up the cluster" submit="Download" onSubmit={save}>
      <p>The file holds the configuration of the cluster and all its VMs, but no disks.</p>
      <Notice tone="warning">Keep it safe: it contains the private key of the cluster's CA, and passwords.</Notice>
    </FormDialog>
  );
}

export function General({ cluster }: { cluster: Cluster }): ReactNode {
  const [can, { metadata, spec, status }] = [useCan(), cluster];
  return (
    <Panel title="General">
      <Facts
        facts={{
          Name: metadata.name,
          "Feature level": status.level,
          "CPU baseline": spec.cpu_baseline || "none",
          ...backupFacts(cluster),
        }}
      />
      <div className="actions start">
        <ActionButton
          action={can("update", "Cluster") && dialogAction("Set CPU baseline", Cpu, <EditBaseline cluster={cluster} />)}
        />
        <ActionButton action={can("operate", "Cluster") && UPGRADE} />
        <ActionButton
          action={
            can("operate", "Cluster") &&
            dialogAction("Back up cluster", Download, <BackUpCluster name={metadata.name} />)
          }
        />
        <ActionButton action={can("update", "Cluster") && scheduleBackups(cluster)} />
        {[ADOPT_DEFAULTS, CORRECT_TIME, SUPPORT_BUNDLE].map((action) => (
          <ActionButton key={action.label} action={can("operate", "Cluster") && action} />
        ))}
      </div>
    </Panel>
  );
}

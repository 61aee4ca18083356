// Beside the form: the VMs that the import would create, and how they differ from the file.

import type { ReactNode } from "react";
import { messageOf } from "../../api/client";
import type { Schema, VmSpec } from "../../api/types";
import { bytes, capitalized, mib } from "../../format";
import { Facts } from "../../ui/display";
import { Panel } from "../../ui/Page";
import { Notice, Skeleton } from "../../ui/states";
import { useSettled } from "../../url";
import type { Package } from "./package";
import { usePlan, type ImportOptions } from "./plan";

/** A pause in typing, after which the plan is made again. */
const TYPING_MS = 300;

const lines = (texts: string[] = []): ReactNode =>
  texts.length > 0 && texts.map((text, index) => <div key={index}>{text}</div>);

function firmwareOf({ uefi, tpm }: VmSpec): string {
  return [uefi ? "UEFI" : "BIOS", uefi?.secure_boot && "secure boot", tpm && "TPM"].filter(Boolean).join(", ");
}

function diskText({ name, bus = "virtio", source }: Schema["Disk"], planned: Schema["ImportDisk"][]): string {
  if ("empty_mib" in source) return `${name}: ${mib(source.empty_mib)} on ${bus}, empty`;
  const size = planned.find(({ volume }) => "volume" in source && volume === source.volume)?.size_bytes;
  return `${name}: ${size ? `${bytes(size)} ` : ""}on ${bus}`;
}

function nicText({ network, model = "virtio", mac, vlan }: Schema["Nic"]): string {
  const name = typeof network === "object" && "network" in network ? network.network : "NAT";
  return [`${model} on ${name}`, vlan && `VLAN ${vlan}`, mac].filter(Boolean).join(", ");
}

function Remark({ loss, subject, message }: Schema["ImportRemark"]): ReactNode {
  // The form has fields for what the command line does by flags.
  const text = message.replace(/; --.*/, "");
  return (
    <Notice tone={loss === "change" || loss === "detail" ? "info" : "warning"}>
      <b>
        {loss === "change" ? "Changed" : "Left out"}: {subject}.
      </b>{" "}
      {capitalized(text)}.
    </Notice>
  );
}

function Plan({ name, spec, disks, remarks }: Schema["ImportPlan"]): ReactNode {
  const facts = {
    Title: spec.title,
    vCPUs: spec.cpus ?? 1,
    Memory: mib(spec.mem_mib),
    Firmware: firmwareOf(spec),
    Disks: lines(spec.disks?.map((disk) => diskText(disk, disks))),
    "Network cards": lines(spec.nics?.map(nicText)),
  };
  return (
    <Panel title={name}>
      <div className="stack">
        <Facts facts={facts} />
        {remarks.map((remark, index) => (
          <Remark key={index} {...remark} />
        ))}
      </div>
    </Panel>
  );
}

export function Plans({ pack, options }: { pack: Package; options: ImportOptions }): ReactNode {
  const { data, error } = usePlan(pack, useSettled(options, TYPING_MS));
  if (error) return <Notice tone="bad">{messageOf(error)}</Notice>;
  return data ? data.plans.map((plan) => <Plan key={plan.name} {...plan} />) : <Skeleton />;
}

// One form for a new VM from an image, an ISO or a template.

import { useEffect, useRef, useState, type ReactNode } from "react";
import { Link, Redirect } from "wouter";
import { navigate } from "wouter/use-browser-location";
import { ANYWHERE, useCan } from "../api/account";
import { messageOf } from "../api/client";
import { create, useAll, useList } from "../api/objects";
import type { Schema } from "../api/types";
import { exactMib } from "../format";
import { Checkbox, Form, Input, Row, Select, TextArea } from "../ui/Form";
import { Page, Segments } from "../ui/Page";
import { Notice } from "../ui/states";
import { Values } from "../ui/values";
import { useParam } from "../url";
import { PoolSelect, ProjectSelect } from "./choices";
import { draftOf, type Draft, type Source } from "./create/draft";
import { NetworkSelect, useNetworks } from "./create/network";
import { Preview } from "./create/Preview";
import { isIso } from "./images/kinds";

const SOURCES = [
  ["image", "Disk image"],
  ["iso", "Installer ISO"],
  ["template", "Template"],
] as const;

const AUTOMATIC = ["", "Automatic"] as const;

export default function Create(): ReactNode {
  const [[from, setFrom], [chosen, setChosen]] = [useParam("from", "image"), useParam("source")];
  const source = SOURCES.find(([id]) => id === from)?.[0] ?? "image";
  const [images, templates] = [useAll("Image").data, useAll("Template").data];
  const [draft, setDraft] = useState<Draft | string>("");
  const [driver, networkCount] = [useDefaultDriver(), useNetworks().length];
  const frame = useRef<HTMLDivElement>(null);
  const names = namesFor(source, images, templates);
  const name = names.includes(chosen) ? chosen : (names[0] ?? "");
  const update = (form: HTMLFormElement | null | undefined): void => {
    try {
      if (form) setDraft(draftOf(source, new Values(form), templates ?? []));
    } catch (error) {
      setDraft(messageOf(error));
    }
  };
  // eslint-disable-next-line react-hooks/exhaustive-deps -- these change the form without an event of it
  useEffect(() => update(frame.current?.querySelector("form")), [source, name, templates, driver, networkCount]);
  const submit = async (values: Values): Promise<string> => {
    const { metadata } = await create("Vm", draftOf(source, values, templates ?? []).request);
    navigate(`/vms/${metadata.name}`);
    return `Created ${metadata.name}`;
  };
  if (!useCan()("create", "Vm", ANYWHERE)) return <Redirect to="/vms" replace />;
  const template =
    source === "template"
      ? templates?.find(({ metadata }) => metadata.name === name)?.spec.versions.at(-1)?.vm
      : undefined;
  return (
    <Page title="Create a VM">
      <div className="create" ref={frame}>
        <div className="panel panel-body">
          <Form submit="Create VM" onSubmit={submit} onInput={update}>
            <Segments label="Make it from" options={SOURCES} value={source} onChange={setFrom} />
            {images && templates && names.length === 0 && (
              <Notice tone="info">
                There is none yet.{" "}
                <Link href={source === "template" ? "/vms" : "/images"}>
                  {source === "template" ? "Make a template from a VM" : "Add an image"}
                </Link>{" "}
                first.
              </Notice>
            )}
            <Select
              name="source"
              paths="source.image medium"
              label={source === "template" ? "Template" : "Image"}
              options={names}
              value={name}
              onChange={({ target }) => setChosen(target.value)}
            />
            <Fields {...{ source, template, driver }} />
          </Form>
        </div>
        <Preview draft={draft} />
      </div>
    </Page>
  );
}

/** QEMU, unless the hosts have only other drivers. */
function useDefaultDriver(): string {
  const hosts =
    useList("Host", { fields: "status.capabilities.drivers.name" }, useCan()("read", "Host")).data?.items ?? [];
  const drivers = hosts.flatMap(({ status }) => status?.capabilities?.drivers?.map(({ name }) => name) ?? []);
  return drivers.includes("qemu") ? "qemu" : (drivers[0] ?? "qemu");
}

/** Any image may be an installer, whatever it is called, but those that look like one come first. */
function namesFor(source: Source, images: Schema["Image"][] = [], templates: Schema["Template"][] = []): string[] {
  const made = new Set(templates.flatMap(({ spec }) => spec.versions.flatMap((version) => version.images ?? [])));
  const own = images.filter(({ metadata, spec }) => !spec.cloned_from && !made.has(metadata.name));
  const [isos, disks] = [own.filter(isIso), own.filter((image) => !isIso(image))];
  const offered = {
    template: templates,
    iso: [...isos, ...disks.filter(({ spec }) => spec.format === "raw")],
    image: [...disks, ...isos],
  }[source];
  return offered.map(({ metadata }) => metadata.name);
}

function Fields({
  source,
  template,
  driver,
}: {
  source: Source;
  template?: Schema["VmSpec"];
  driver: string;
}): ReactNode {
  const hasDevices = source !== "template";
  return (
    <>
      <Row>
        <Input name="name" paths="name" label="Name" placeholder="web-1" required autoFocus />
        <ProjectSelect kind="Vm" />
      </Row>
      <Row key={template && `${template.cpus} ${template.mem_mib}`}>
        <Input name="cpus" label="vCPUs" inputMode="numeric" defaultValue={template?.cpus ?? 1} required />
        <Input name="mem_mib" label="Memory" defaultValue={exactMib(template?.mem_mib ?? 1024)} required />
      </Row>
      {hasDevices && (
        <>
          <Row>
            <Input
              key={source}
              name="size"
              paths="size_mib empty_mib"
              label="Disk size"
              placeholder="That of the image"
              defaultValue={source === "iso" ? "32 GiB" : ""}
            />
            <PoolSelect none="On the VM's host" />
          </Row>
          <NetworkSelect mayBeNone />
          <Select
            name="os"
            label="Operating system"
            hint="Windows gets SATA, an Intel card, secure boot and a TPM. Windows 11 needs 2 vCPUs and 4 GiB."
            options={[
              ["other", "Linux or other"],
              ["windows", "Windows"],
            ]}
          />
        </>
      )}
      {source !== "iso" && (
        <>
          <Input
            name="user"
            paths="cloud_init.user"
            label="User"
            hint="For images with cloud-init. Empty: the user of the image or template."
          />
          <TextArea
            name="keys"
            paths="ssh_keys"
            label="SSH keys"
            rows={2}
            placeholder="ssh-ed25519 AAAA…"
            hint="Public keys with which this user logs in."
          />
        </>
      )}
      <details>
        <summary>More options</summary>
        <div className="stack">
          <Input name="labels" label="Labels" placeholder="app=web, tier=front" />
          <Checkbox
            name="ha"
            label="High availability"
            hint="Restarts the VM elsewhere when its host fails. Needs a shared pool."
          />
          <Checkbox name="protected" label="Protect from deletion" />
          {hasDevices && <Devices key={driver} driver={driver} />}
          <TextArea name="user_data" label="Cloud-init user data" placeholder="#cloud-config" />
        </div>
      </details>
      <Checkbox name="start" label="Start it now" defaultChecked />
    </>
  );
}

function Devices({ driver }: { driver: string }): ReactNode {
  return (
    <>
      <Checkbox name="vnc" label="Display" defaultChecked />
      <Checkbox
        name="guest_agent"
        label="Guest agent"
        hint="Reports addresses, if the guest runs qemu-guest-agent."
        defaultChecked
      />
      <Checkbox name="uefi" label="UEFI firmware" />
      <Checkbox name="secure_boot" label="Secure boot" hint="Starts only systems that Microsoft's keys allow." />
      <Checkbox name="tpm" label="TPM 2.0" />
      <Checkbox name="generation_id" label="Generation id" hint="Tells the guest when it was reverted or cloned." />
      <Row>
        <Select name="bus" label="Disk bus" options={[AUTOMATIC, "virtio", "scsi", "sata", "pvscsi", "mptsas"]} />
        <Select
          name="model"
          label="Card model"
          options={[AUTOMATIC, "virtio", "e1000", "e1000e", "vmxnet3", "rtl8139"]}
        />
      </Row>
      <Input name="cpu_model" label="CPU model" placeholder="Automatic" hint="Such as x86-64-v2-aes or x86-64-v3." />
      <Select name="driver" label="Driver" defaultValue={driver} options={["qemu", "libvirt", "lxc", "uml", "test"]} />
    </>
  );
}

// Turns the form for a new VM into a request, and into the command that does the same.

import type { Schema, VmSpec } from "../../api/types";
import { shellWord } from "../../format";
import { InputError, type Values } from "../../ui/values";
import { NO_NETWORK, nicsOf, portOf, PRIVATE } from "./network";

export type Source = "image" | "iso" | "template";

export interface Draft {
  request: Schema["VmRequest"];
  command: string;
}

/** Fields of the spec, and the flags of `dunlin vm create` that set them. */
type Part = [Partial<VmSpec>, ...string[]];

const flag = (name: string, value: string | number): string => `--${name} ${shellWord(String(value))}`;

/** The installer of Windows has no drivers for virtio, so it gets other devices by default. */
const isWindows = (values: Values): boolean => values.text("os") === "windows";

function storage(source: Source, values: Values, templates: Schema["Template"][]): Part {
  const [name, pool, size_mib] = [values.text("source"), values.optional("pool"), values.mib("size")];
  if (!name) throw new InputError("source", "choose what to make the VM from");
  if (source === "template")
    return [
      templates.find(({ metadata }) => metadata.name === name)?.spec.versions.at(-1)?.vm ?? {},
      flag("template", name),
    ];
  const bus = (values.optional("bus") ?? (isWindows(values) ? "sata" : undefined)) as Schema["DiskBus"] | undefined;
  const place = { name: bus && bus !== "virtio" ? "sda" : "vda", bus, pool };
  const keys = (bus ? `,bus=${bus}` : "") + (pool ? `,pool=${pool}` : "");
  if (source === "image") {
    const disk = { ...place, source: { image: name }, format: "qcow2", size_mib } as const;
    return [{ disks: [disk] }, flag("disk", `image=${name},format=qcow2${size_mib ? `,size=${size_mib}` : ""}${keys}`)];
  }
  if (!size_mib) throw new InputError("size", "enter the size of the disk to install on");
  // The firmware tries the disk first: while that is blank the installer starts, and afterwards the installed system.
  const disk = { ...place, source: { empty_mib: size_mib }, format: "qcow2" } as const;
  return [
    { disks: [disk], cdroms: [{ name: "cd0", medium: { image: name } }] },
    flag("disk", `empty=${size_mib},format=qcow2${keys}`),
    flag("cd", `cd0=image:${name}`),
  ];
}

/** A key as PuTTY exports it, or else a line that is not a comment. The cluster checks each. */
const SSH_KEY = /---- BEGIN SSH2 PUBLIC KEY ----[^]*?---- END SSH2 PUBLIC KEY ----|(?<=^\s*)[^\s#].*/gm;

function sshKeys(text: string): string[] {
  // It must not be sent, nor shown in the command.
  if (/PRIVATE KEY ?--|PuTTY-User-Key-File-/.test(text))
    throw new InputError("keys", "this is a private key; paste the public one, from the file that ends in .pub");
  return [...new Set(text.match(SSH_KEY)?.map((key) => key.trim()))];
}

const fileFlag = (name: string, content: string): string => `--${name} <(printf %s ${shellWord(content)})`;

/** Like the flags, the fields of the form replace only their own part of a template's settings. */
function cloudInit(values: Values, inherited: VmSpec["cloud_init"]): Part | false {
  const [user, ssh_keys] = [values.text("user"), sshKeys(values.raw("keys"))];
  const user_data = values.text("user_data") && values.raw("user_data");
  const settings = { ...(user && { user }), ...(ssh_keys.length > 0 && { ssh_keys }), ...(user_data && { user_data }) };
  const flags = [
    user && flag("user", user),
    ssh_keys.length > 0 ? fileFlag("ssh-key", ssh_keys.join("\n")) : "",
    user_data && fileFlag("user-data", user_data),
  ].filter(Boolean);
  return flags.length > 0 && [{ cloud_init: { ...inherited, ...settings } }, ...flags];
}

function portKeys(values: Values): string[] {
  const { allow_spoofing, ip, groups, publish, vlan, trunk } = portOf(values);
  const given = Object.entries({ ip, groups, publish, vlan, trunk, "allow-spoofing": allow_spoofing }).filter(
    ([, value]) => value,
  );
  return given.map(([key, value]) => `${key}=${String(value).replaceAll(",", "+")}`);
}

/** What `--os windows` sets. Without a choice of firmware that is what Windows 11 insists on. */
function windows(values: Values): Partial<VmSpec> {
  const firmware = values.flag("uefi") || values.flag("secure_boot") ? {} : { uefi: { secure_boot: true }, tpm: true };
  return { os: "windows", clock: "local", generation_id: true, vnc: {}, ...firmware };
}

function devices(values: Values): (Part | false)[] {
  const [network, driver] = [values.text("network"), values.text("driver") as Schema["DriverName"]];
  const model = (values.optional("model") ?? (isWindows(values) ? "e1000e" : undefined)) as
    Schema["NicModel"] | undefined;
  const keys = network === PRIVATE ? ["user"] : [`network=${network}`, ...portKeys(values)];
  return [
    isWindows(values) && [windows(values), "--os windows"],
    network !== NO_NETWORK && [
      { nics: nicsOf(values).map((nic) => ({ ...nic, model })) },
      flag("nic", [...keys, ...(model ? [`model=${model}`] : [])].join(",")),
    ],
    driver !== "qemu" && [{ driver }, flag("driver", driver)],
    values.flag("vnc") && [{ vnc: {} }, "--vnc auto"],
    values.flag("guest_agent") && [{ guest_agent: {} }, "--guest-agent"],
    values.flag("uefi") && [{ uefi: {} }, "--uefi"],
    values.flag("secure_boot") && [{ uefi: { secure_boot: true } }, "--secure-boot"],
    values.flag("generation_id") && [{ generation_id: true }, "--generation-id"],
    !!values.text("cpu_model") && [
      { cpu_model: values.text("cpu_model") },
      flag("cpu-model", values.text("cpu_model")),
    ],
    values.flag("tpm") && [{ tpm: true }, "--tpm"],
  ];
}

export function draftOf(source: Source, values: Values, templates: Schema["Template"][]): Draft {
  const [name, project, labels] = [values.text("name") || "new-vm", values.text("project"), values.labels("labels")];
  const [cpus, mem_mib] = [values.integer("cpus") ?? 1, values.mib("mem_mib") ?? 512];
  const base = storage(source, values, templates);
  const all: (Part | false)[] = [
    base,
    [{ cpus, mem_mib }, flag("cpus", cpus), flag("mem-mib", mem_mib)],
    project !== "default" && [{ project }, flag("project", project)],
    ...(source === "template" ? [] : devices(values)),
    cloudInit(values, base[0].cloud_init),
    values.flag("ha") && [{ ha: {} }, "--ha"],
    values.flag("protected") && [{ protected: true }, "--protect"],
    [{}, ...Object.entries(labels).map((pair) => flag("label", pair.join("=")))],
    values.flag("start") ? [{ power: "running" }, "--start"] : [{ power: "stopped" }],
  ];
  const parts = all.filter((part) => !!part);
  const spec = parts.reduce<VmSpec>((whole, [fields]) => ({ ...whole, ...fields }), { mem_mib });
  const command = [`dunlin vm create ${shellWord(name)}`, ...parts.flatMap(([, ...flags]) => flags)].join(" \\\n  ");
  return { request: { metadata: { name, labels }, spec }, command };
}

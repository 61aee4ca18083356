// The forms that add and change a source. Its stored password arrives as asterisks, and stays unless the user replaces it.

import { Pencil } from "lucide-react";
import type { ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import type { Can } from "../../api/account";
import { create } from "../../api/objects";
import type { Schema } from "../../api/types";
import { dialogAction } from "../../ui/actions";
import { deletion } from "../../ui/confirm";
import { EditDialog } from "../../ui/EditDialog";
import { FormDialog, Input, Select } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { labelsText } from "../../ui/quoting";
import type { Values } from "../../ui/values";

type Source = Schema["Source"];
type Settings = Omit<Source["spec"], "product" | "url">;

export const PRODUCTS: Record<Schema["SourceProduct"], string> = { vsphere: "vCenter or ESXi", ovirt: "oVirt" };

const settingsOf = (values: Values): Settings => ({
  user: values.text("user"),
  password: values.raw("password"),
  fingerprint: values.optional("fingerprint"),
  map: values.labels("map"),
  pool: values.optional("pool"),
});

const SettingsFields = ({ user, password, fingerprint, map, pool }: Partial<Settings>): ReactNode => (
  <>
    <Input name="user" label="User" hint="It needs only read access." defaultValue={user} required />
    <Input
      name="password"
      label="Password"
      type="password"
      autoComplete="new-password"
      defaultValue={password}
      required
    />
    <Input
      name="fingerprint"
      label="Fingerprint of its certificate"
      placeholder="SHA-256"
      hint="If the certificate is not trusted, the source's page shows its fingerprint."
      defaultValue={fingerprint}
    />
    <Input
      name="map"
      label="Map of networks and storage"
      placeholder='"VM Network"=lan, datastore1=nas'
      hint="Other networks go to the one with their name."
      defaultValue={labelsText(map)}
    />
    <Input name="pool" label="Pool for other disks" placeholder="local" defaultValue={pool ?? undefined} />
  </>
);

export function AddSource(): ReactNode {
  const add = async (values: Values): Promise<string> => {
    const product = values.text("product") as Schema["SourceProduct"];
    const spec = { product, url: values.text("url"), ...settingsOf(values) };
    const { name } = (await create("Source", { metadata: { name: values.text("name") }, spec })).metadata;
    navigate(`/sources/${name}`);
    return `Added source ${name}`;
  };
  return (
    <FormDialog title="Add a source" submit="Add source" onSubmit={add}>
      <Input name="name" label="Name" required />
      <Select name="product" label="Product" options={Object.entries(PRODUCTS)} />
      <Input name="url" label="Address" inputMode="url" placeholder="vcenter.example.org" required />
      <SettingsFields />
    </FormDialog>
  );
}

export function EditSource({ source }: { source: Source }): ReactNode {
  return (
    <EditDialog
      title={`Edit ${source.metadata.name}`}
      object={source}
      read={(values) => ({ spec: settingsOf(values) })}
    >
      <SettingsFields {...source.spec} />
    </EditDialog>
  );
}

export const sourceActions = (source: Source, can: Can): Actions => [
  can("update", "Source") && dialogAction("Edit", Pencil, <EditSource source={source} />),
  can("delete", "Source") && deletion(source, "Its password and its map are lost. Nothing changes on its server."),
];

// The form for the BMC of a host.

import type { ReactNode } from "react";
import type { Fields } from "../../api/edit";
import type { Host, Schema } from "../../api/types";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, Input, Row, Select, TextArea } from "../../ui/Form";
import type { Values } from "../../ui/values";

function read(values: Values): Fields<Host> {
  const address = values.optional("address");
  if (address === undefined) return { spec: { bmc: undefined } };
  const bmc = {
    address,
    user: values.text("user"),
    password: values.raw("password") || undefined,
    privilege: values.text("privilege") as Schema["IpmiPrivilege"],
    ca: values.optional("ca"),
    cipher_suite: values.integer("cipher_suite"),
    machine_uuid: values.optional("machine_uuid"),
    insecure: values.flag("insecure"),
  };
  return { spec: { bmc } };
}

export function EditBmc({ host }: { host: Host }): ReactNode {
  const { bmc } = host.spec;
  return (
    <EditDialog title={`BMC of ${host.metadata.name}`} object={host} read={read}>
      <Input
        name="address"
        label="Address"
        hint="ipmi://HOST for IPMI, or https://HOST for Redfish. Clear it to remove the BMC."
        defaultValue={bmc?.address}
      />
      <Row>
        <Input name="user" label="User" autoComplete="off" defaultValue={bmc?.user} />
        <Input
          name="password"
          label="Password"
          type="password"
          autoComplete="new-password"
          hint={bmc ? "Needed again if the address or the certificate changes." : undefined}
        />
      </Row>
      <Row>
        <Select
          name="privilege"
          label="Privilege for IPMI"
          options={["administrator", "operator"]}
          defaultValue={bmc?.privilege}
        />
        <Input
          name="cipher_suite"
          label="Cipher suite for IPMI"
          inputMode="numeric"
          placeholder="Automatic"
          defaultValue={bmc?.cipher_suite ?? ""}
        />
      </Row>
      <TextArea
        name="ca"
        label="Certificate for Redfish"
        hint="The BMC's certificate or its CA, as PEM."
        defaultValue={bmc?.ca}
      />
      <Checkbox name="insecure" label="Accept any certificate" defaultChecked={bmc?.insecure} />
      <Input
        name="machine_uuid"
        label="Machine UUID"
        placeholder="From the host's firmware"
        hint="The BMC must report this UUID, so that the wrong machine is never powered off."
        defaultValue={bmc?.machine_uuid ?? ""}
      />
    </EditDialog>
  );
}

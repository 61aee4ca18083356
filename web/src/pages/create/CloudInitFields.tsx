import type { ReactNode } from "react";
import type { VmSpec } from "../../api/types";
import { Input, Row, TextArea } from "../../ui/Form";

interface Props {
  settings?: VmSpec["cloud_init"];
}

export const LoginFields = ({ settings }: Props): ReactNode => (
  <>
    <Row>
      <Input
        name="user"
        paths="cloud_init.user"
        label="User"
        placeholder="That of the image"
        hint="For images with cloud-init."
        defaultValue={settings?.user}
      />
      <Input
        name="password"
        label="Password"
        type="password"
        autoComplete="new-password"
        hint="For the console, and for SSH if there is no key."
      />
    </Row>
    <TextArea
      name="keys"
      paths="ssh_keys"
      label="SSH keys"
      rows={2}
      placeholder="ssh-ed25519 AAAA…"
      hint="Public keys with which this user logs in."
      defaultValue={settings?.ssh_keys?.join("\n")}
    />
  </>
);

export const CloudConfigFields = ({ settings }: Props): ReactNode => (
  <>
    <TextArea
      name="user_data"
      label="Cloud-init user data"
      placeholder="#cloud-config"
      hint={settings?.user_data ? "The stored data are hidden. Leave the asterisks to keep them." : undefined}
      defaultValue={settings?.user_data ?? ""}
    />
    <TextArea
      name="network_config"
      label="Cloud-init network configuration"
      hint="Version 1 or 2. If empty, it is generated from the network cards."
      defaultValue={settings?.network_config}
    />
  </>
);

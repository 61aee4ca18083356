// How users log in, and which proxies may say from where.

import { Pencil } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import type { Fields } from "../../api/edit";
import type { Schema } from "../../api/types";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { Facts } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, Input } from "../../ui/Form";
import { Panel } from "../../ui/Page";
import type { Values } from "../../ui/values";

type Cluster = Schema["Cluster"];

const loginOf = (values: Values): Fields<Cluster> => ({
  spec: {
    login: {
      require_two_factor: values.flag("require_two_factor"),
      strict_passwords: values.flag("strict_passwords"),
      trusted_proxies: values.list("trusted_proxies"),
    },
  },
});

export function EditLogins({ cluster }: { cluster: Cluster }): ReactNode {
  const { login = {} } = cluster.spec;
  return (
    <EditDialog title="Login settings" object={cluster} read={loginOf} onSaved={() => "Changed the settings"}>
      <Checkbox
        name="require_two_factor"
        label="Require two-factor login"
        hint="Everybody who logs in with a password, you included, must set it up before doing anything else. API tokens keep working."
        defaultChecked={login.require_two_factor}
      />
      <Checkbox
        name="strict_passwords"
        label="Strict passwords"
        hint="Trivial passwords are refused, and users need their old password to change it."
        defaultChecked={login.strict_passwords}
      />
      <Input
        name="trusted_proxies"
        label="Trusted proxies"
        placeholder="10.0.0.9, 10.0.8.0/24"
        hint="Reverse proxies whose X-Forwarded-For header names the client, for the audit log and login throttling."
        defaultValue={login.trusted_proxies?.join(", ")}
      />
    </EditDialog>
  );
}

export function Logins({ cluster }: { cluster: Cluster }): ReactNode {
  const { login = {} } = cluster.spec;
  const edit = useCan()("update", "Cluster") && (
    <Button icon={Pencil} aria-label="Edit login settings" onClick={() => openDialog(<EditLogins cluster={cluster} />)}>
      Edit
    </Button>
  );
  const facts = {
    "Two-factor login": login.require_two_factor ? "required" : "optional",
    "Strict passwords": login.strict_passwords ? "on" : "off",
    "Trusted proxies": login.trusted_proxies?.join(", "),
  };
  return (
    <Panel title="Login" actions={edit}>
      <Facts facts={facts} />
    </Panel>
  );
}

// Reads the fields for cloud-init.

import type { Schema } from "../../api/types";
import { InputError, type Values } from "../../ui/values";

/** What the API shows in place of a secret. Sending it back keeps the secret. */
const HIDDEN = "********";

/** A key as PuTTY exports it, or else a line that is not a comment. The cluster checks each. */
const SSH_KEY = /---- BEGIN SSH2 PUBLIC KEY ----[^]*?---- END SSH2 PUBLIC KEY ----|(?<=^\s*)[^\s#].*/gm;

function sshKeys(text: string): string[] {
  // It must not be sent, nor shown in the command.
  if (/PRIVATE KEY ?--|PuTTY-User-Key-File-/.test(text))
    throw new InputError("keys", "this is a private key; paste the public one, from the file that ends in .pub");
  return [...new Set(text.match(SSH_KEY)?.map((key) => key.trim()))];
}

/** The spec has no field for a password, so it goes into the user data, which the API keeps secret. */
function withPassword(userData: string, password: string, hasKeys: boolean): string {
  if (userData === HIDDEN)
    throw new InputError("password", "a password is part of the user data; clear or replace the hidden ones");
  if (
    !/^#cloud-config\s*$/.test(userData.split("\n")[0] ?? "") ||
    /^((password|chpasswd)\s*:|\{|\.\.\.)/m.test(userData)
  )
    throw new InputError("password", "a password cannot be added to these user data; set it in them instead");
  const ssh = hasKeys || /^ssh_pwauth\s*:/m.test(userData) ? "" : "ssh_pwauth: true\n";
  return `${userData.trimEnd()}\npassword: ${JSON.stringify(password)}\nchpasswd: {expire: false}\n${ssh}`;
}

/** Only the fields that are filled in. */
export function cloudInitOf(values: Values, password = values.raw("password")): Schema["CloudInit"] | undefined {
  const document = (name: string): string => values.text(name) && values.raw(name).replaceAll("\r\n", "\n");
  const [ssh_keys, typed] = [sshKeys(values.raw("keys")), document("user_data")];
  if (typed !== HIDDEN && typed.startsWith(HIDDEN))
    throw new InputError(
      "user_data",
      "hidden user data cannot be extended; replace the asterisks with all of the new ones",
    );
  const settings = Object.entries({
    user: values.text("user"),
    ssh_keys,
    user_data: password ? withPassword(typed || "#cloud-config", password, ssh_keys.length > 0) : typed,
    network_config: document("network_config"),
  }).filter(([, value]) => value.length > 0);
  return settings.length > 0 ? Object.fromEntries(settings) : undefined;
}

// The fields of a pool in Ceph or on a SAN.

import { useState, type ReactNode } from "react";
import type { Pool, Schema } from "../../api/types";
import { Checkbox, Input, Row } from "../../ui/Form";

const LOGINS = {
  auth: { prefix: "agent", label: "Agent", hint: "Manages the images and leases." },
  guest_auth: { prefix: "guest", label: "QEMU", hint: "A second user, limited to the namespace." },
};

function LoginFields({ field, ceph }: { field: keyof typeof LOGINS; ceph?: Schema["CephPool"] | null }): ReactNode {
  const { prefix, label, hint } = LOGINS[field];
  return (
    <Row>
      <Input
        name={`${prefix}_user`}
        paths={`${field}.user`}
        label={`${label} user`}
        hint={hint}
        defaultValue={ceph?.[field].user}
        required
      />
      <Input
        name={`${prefix}_key`}
        paths={`${field}.password`}
        label={`${label} key`}
        hint="From ceph auth get-key."
        type="password"
        autoComplete="new-password"
        placeholder={ceph ? "Unchanged" : ""}
        required={!ceph}
      />
    </Row>
  );
}

export const CephFields = ({ ceph }: Pool["spec"]): ReactNode => (
  <>
    <Input
      name="monitors"
      label="Monitors"
      placeholder="10.0.0.1, 10.0.0.2, 10.0.0.3"
      defaultValue={ceph?.monitors.join(", ")}
      required
    />
    <Row>
      <Input name="pool" label="Ceph pool" defaultValue={ceph?.pool} required />
      <Input
        name="namespace"
        label="RBD namespace"
        placeholder="dunlin"
        defaultValue={ceph?.namespace}
        readOnly={!!ceph}
      />
    </Row>
    <Input
      name="data_pool"
      label="Data pool"
      hint="For erasure coding. New images keep their data there."
      defaultValue={ceph?.data_pool ?? ""}
    />
    <LoginFields field="auth" ceph={ceph} />
    <LoginFields field="guest_auth" ceph={ceph} />
  </>
);

/** A LUN can be wiped only until the pool is prepared on it. */
export function SanFields({ pool }: { pool?: Pool }): ReactNode {
  const san = pool?.spec.san;
  const [needsConsent, setNeedsConsent] = useState(false);
  return (
    <>
      <Input
        name="wwid"
        label="WWID"
        hint="As multipath -ll shows it. Every host must be connected to the LUN."
        defaultValue={san?.wwid}
        readOnly={!!san}
        required
      />
      {!pool?.status.prepared_by && (
        <Checkbox
          name="wipe"
          label="Wipe the LUN"
          hint="Otherwise a LUN that holds anything is refused."
          defaultChecked={san?.wipe}
          onChange={({ target }) => setNeedsConsent(target.checked)}
        />
      )}
      {needsConsent && <Checkbox name="consent" label="I understand that all data on it is lost" required />}
    </>
  );
}

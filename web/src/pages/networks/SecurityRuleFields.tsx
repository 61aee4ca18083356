import { useId, useState, type ReactNode } from "react";
import { shortName } from "../../api/names";
import { Input, NumberInput, Options, Row, Select } from "../../ui/Form";
import { useSecurityGroups } from "../choices";

export function SecurityRuleFields({ project }: { project: string }): ReactNode {
  const [[protocol, setProtocol], peers] = [useState("tcp"), useId()];
  const groups = useSecurityGroups(project).data ?? [];
  return (
    <>
      <Select
        name="direction"
        label="Direction"
        options={["inbound", "outbound"]}
        hint="The first outbound rule forbids all other outbound connections."
      />
      <Row>
        <Select
          name="protocol"
          label="Protocol"
          options={["tcp", "udp", "icmp", "any", "other"]}
          onChange={({ target }) => setProtocol(target.value)}
        />
        {protocol === "other" && <NumberInput name="protocol_number" label="Protocol number" required />}
        {["tcp", "udp"].includes(protocol) && (
          <Input name="ports" label="Ports" placeholder="All" hint="Such as 22, 443, 8000-8100." />
        )}
      </Row>
      <Input
        name="peer"
        paths="group subnet"
        label="Other end"
        placeholder="Anywhere"
        hint="An address, a subnet or a security group."
        list={peers}
      />
      <datalist id={peers}>
        <Options options={groups.map(shortName)} />
      </datalist>
    </>
  );
}

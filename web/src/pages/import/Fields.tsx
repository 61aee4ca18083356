// The choices for an import, and how they are read from the form.

import type { ReactNode } from "react";
import { Checkbox, Input, Row, Select, type Option } from "../../ui/Form";
import type { Values } from "../../ui/values";
import { HostSelect, PoolSelect, ProjectSelect } from "../choices";
import { useNetworks } from "../create/network";
import type { Package } from "./package";
import { usePlan, type ImportOptions } from "./plan";
import type { Choices } from "./start";

export const LOCAL = "local";

export function choicesOf(values: Values): Choices {
  const chosen = values.all("network");
  const pairs = values.all("old_network").map((old, index) => [old, chosen[index] ?? ""] as const);
  const options = {
    name: values.optional("name"),
    project: values.text("project"),
    pool: values.optional("pool") ?? LOCAL,
    map: Object.fromEntries(pairs.filter(([, network]) => network)),
    configuration: values.optional("configuration"),
    new_identity: values.flag("new_identity"),
  };
  return { options, host: values.optional("host"), start: values.flag("start") };
}

function NetworkFields({ names, project }: { names: string[]; project?: string | null }): ReactNode {
  const open = useNetworks().filter(({ spec }) => !spec.project || spec.project === project);
  const options: Option[] = [["", "Automatic"], ...open.map(({ metadata }) => metadata.name)];
  return [...new Set(names)].map((old) => (
    <div key={old}>
      <input type="hidden" name="old_network" value={old} />
      <Select name="network" label={old ? `Network for “${old}”` : "Network"} options={options} />
    </div>
  ));
}

export function Fields({ pack, options }: { pack: Package; options: ImportOptions }): ReactNode {
  // Without the name, so that no field disappears while that is being typed and not valid.
  const { project, configuration } = options;
  const { plans = [], configurations = [] } = usePlan(pack, { project, configuration }).data ?? {};
  const isAlone = plans.length <= 1;
  return (
    <>
      <Row>
        <Input
          name="name"
          label={isAlone ? "Name" : "Prefix of the names"}
          placeholder={isAlone ? plans[0]?.name : "None"}
        />
        <ProjectSelect kind="Vm" />
      </Row>
      <Row>
        <PoolSelect none="On one host" />
        {options.pool === LOCAL && <HostSelect none="Automatic" />}
      </Row>
      {configurations.length > 1 && <Select name="configuration" label="Deployment option" options={configurations} />}
      <NetworkFields names={plans.flatMap(({ networks }) => networks)} project={project} />
      <Checkbox
        name="new_identity"
        label="New identity"
        hint="A new UUID and new MAC addresses, so that it can run beside the original."
      />
      <Checkbox name="start" label="Start it after the import" />
    </>
  );
}

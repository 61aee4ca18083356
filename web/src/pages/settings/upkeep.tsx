// What an admin does on a rare day: adopt new defaults, correct the time, and collect a support bundle.

import { useQuery } from "@tanstack/react-query";
import { Clock, LifeBuoy, ListChecks } from "lucide-react";
import type { ReactNode } from "react";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import { capitalized, datedName } from "../../format";
import { dialogAction } from "../../ui/actions";
import { download } from "../../ui/download";
import { FormDialog, Input } from "../../ui/Form";
import { Loaded } from "../../ui/states";
import type { Values } from "../../ui/values";

interface PreviewProps {
  title: string;
  submit: string;
  run: (dry_run: boolean) => Promise<Schema["OperationReport"]>;
}

/** Shows what an operation would do, and then does it. */
function Preview({ title, submit, run }: PreviewProps): ReactNode {
  const query = useQuery({ queryKey: ["preview", title], queryFn: () => run(true), gcTime: 0 });
  const onSubmit = async (): Promise<string> => capitalized((await run(false)).steps.at(-1) ?? "");
  // The advice at the end is for the command line.
  const shown = (steps: string[]): string[] => steps.filter((step) => !step.includes("`dunlin "));
  return (
    <FormDialog shape="box" title={title} submit={submit} onSubmit={onSubmit}>
      <Loaded query={query}>{({ steps }) => shown(steps).map((step) => <p key={step}>{capitalized(step)}</p>)}</Loaded>
    </FormDialog>
  );
}

export const ADOPT_DEFAULTS = dialogAction(
  "Adopt new defaults",
  ListChecks,
  <Preview
    title="Adopt the settings of a new cluster?"
    submit="Adopt"
    run={(dry_run) => result(api.POST("/v1/cluster/adopt-defaults", { params: { query: { dry_run } }, body: {} }))}
  />,
);

export const CORRECT_TIME = dialogAction(
  "Correct the time",
  Clock,
  <Preview
    title="Set the cluster's time to the leader's clock?"
    submit="Correct"
    run={(dry_run) => result(api.POST("/v1/cluster/correct-time", { params: { query: { dry_run } } }))}
  />,
);

function SupportBundle(): ReactNode {
  const save = async (values: Values): Promise<undefined> => {
    const params = { query: { hosts: values.list("hosts").join(",") } };
    const file = await result(api.GET("/v1/cluster/support-bundle", { params, parseAs: "blob" }));
    download(file, `${datedName("dunlin-support")}.json`);
  };
  return (
    <FormDialog shape="box" title="Support bundle" submit="Download" onSubmit={save}>
      <p>
        A file for a bug report, with health checks, releases, events, objects and the controllers' logs. It has names
        and addresses, but no secrets or user data.
      </p>
      <Input name="hosts" label="Include the logs of these hosts" placeholder="None" />
    </FormDialog>
  );
}

export const SUPPORT_BUNDLE = dialogAction("Support bundle", LifeBuoy, <SupportBundle />);

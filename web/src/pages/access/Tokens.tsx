import { KeyRound } from "lucide-react";
import { useState, type ReactNode } from "react";
import { useAccount, useCan, useProjects } from "../../api/account";
import { api, result } from "../../api/client";
import type { Schema } from "../../api/types";
import { AddButton } from "../../ui/AddButton";
import { Snippet } from "../../ui/Button";
import { deletion } from "../../ui/confirm";
import { closeDialog, Dialog } from "../../ui/Dialog";
import { Time } from "../../ui/display";
import { Form, Input, Select } from "../../ui/Form";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import { SuggestingInput } from "../../ui/SuggestingInput";
import type { Values } from "../../ui/values";
import { useNames } from "../choices";

const DAY_S = 86_400;

/** The user who is logged in. Empty for the holder of a certificate. */
function useMe(): string {
  const { name = "", via } = useAccount().data ?? {};
  return via === "token" ? name : "";
}

function NewToken(): ReactNode {
  const [me, all, mayForOthers, projects] = [
    useMe(),
    useNames("User"),
    useCan()("create", "ApiToken"),
    useProjects("read", "Vm"),
  ];
  const users = [...new Set([me, ...(mayForOthers ? all : [])])].filter(Boolean);
  const roles = useNames("Role");
  const [token, setToken] = useState<string>();
  const save = async (values: Values): Promise<undefined> => {
    const body = {
      name: values.text("name"),
      user: values.text("user"),
      project: values.optional("project"),
      roles: values.list("roles"),
      ttl_s: (values.integer("days") ?? 0) * DAY_S,
    };
    setToken((await result(api.POST("/v1/api-tokens", { body }))).token);
  };
  return (
    <Dialog title="Create an API token">
      {token ? (
        <div className="panel-body">
          <p>Copy the token now. It is not shown again.</p>
          <Snippet text={token} what="the token" />
        </div>
      ) : (
        <Form submit="Create token" onSubmit={save} onCancel={closeDialog}>
          <Input name="name" label="Name" required />
          <Select name="user" label="User" options={users} required />
          <Select
            name="days"
            label="Expires in"
            options={[
              ["30", "30 days"],
              ["7", "7 days"],
              ["90", "90 days"],
              ["365", "A year"],
            ]}
          />
          <Select
            name="project"
            label="Only in project"
            options={[["", "Wherever the user has rights"], ...projects]}
          />
          <SuggestingInput
            suggestions={roles}
            name="roles"
            label="Only these roles"
            placeholder="viewer"
            hint="Optional. A token never allows more than its user may do."
          />
        </Form>
      )}
    </Dialog>
  );
}

export function Tokens(): ReactNode {
  const [can, me] = [useCan(), useMe()];
  const tools = (!!me || can("create", "ApiToken")) && <AddButton dialog={<NewToken />}>Create token</AddButton>;
  return (
    <ObjectList
      noun="tokens"
      listing={useListing("ApiToken", { field_selector: "spec.session!=true" })}
      tools={tools}
      empty={
        <Empty icon={KeyRound} title="No API tokens" action={tools}>
          A token lets a script or a tool act for a user.
        </Empty>
      }
      columns={[
        NAME,
        { title: "User", cell: ({ spec }) => spec.user },
        {
          title: "Limited to",
          cell: ({ spec }) =>
            [...(spec.roles ?? []), spec.project && `project ${spec.project}`].filter(Boolean).join(", ") ||
            "the user's rights",
        },
        { title: "Last used", cell: ({ status }) => <Time at={status.last_used} /> },
        { title: "Expires", cell: ({ spec }) => <Time at={spec.expires} /> },
        menuColumn((token: Schema["ApiToken"]) => [
          (token.spec.user === me || can("delete", "ApiToken")) &&
            deletion(token, "Programs that use it are refused from now on."),
        ]),
      ]}
    />
  );
}

import { Pencil, Users as UsersIcon } from "lucide-react";
import { useRef, type ReactNode } from "react";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { create, named, patch } from "../../api/objects";
import type { Schema } from "../../api/types";
import { passwordAction } from "../../shell/AccountMenu";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, Status, Tags } from "../../ui/display";
import { Checkbox, FormDialog, Input } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";

type User = Schema["User"];

/** Groups of an identity provider may have spaces in their names. */
export const groupsOf = (values: Values): string[] =>
  values
    .raw("groups")
    .split(",")
    .map((group) => group.trim())
    .filter(Boolean);

function UserForm({ user }: { user?: User }): ReactNode {
  // The password is a request of its own. If it is refused, the next try must not create the user again.
  const created = useRef(user?.metadata.name);
  const save = async (values: Values): Promise<string> => {
    const name = user?.metadata.name ?? values.text("name");
    const spec = {
      display_name: values.text("display_name"),
      groups: groupsOf(values),
      disabled: values.flag("disabled"),
    };
    await (created.current === name ? patch("User", name, { spec }) : create("User", { metadata: { name }, spec }));
    created.current = name;
    if (values.raw("password"))
      await result(
        api.PUT("/v1/users/{name}/password", { ...named(name), body: { password: values.raw("password") } }),
      );
    return user ? `Changed user ${name}` : `Created user ${name}. A binding gives them a role.`;
  };
  return (
    <FormDialog
      title={user ? `Edit ${user.metadata.name}` : "Create a user"}
      submit={user ? "Save" : "Create user"}
      onSubmit={save}
    >
      {!user && <Input name="name" label="Name" required />}
      <Input name="display_name" label="Full name" defaultValue={user?.spec.display_name} />
      <Input name="groups" label="Groups" hint="Separated by commas." defaultValue={user?.spec.groups?.join(", ")} />
      {user ? (
        <Checkbox
          name="disabled"
          label="Disabled"
          hint="Their sessions and tokens stop working."
          defaultChecked={user.spec.disabled}
        />
      ) : (
        <Input
          name="password"
          label="Password"
          type="password"
          autoComplete="new-password"
          hint="Leave it empty for a program that uses API tokens."
        />
      )}
    </FormDialog>
  );
}

export function Users(): ReactNode {
  const can = useCan();
  const tools = can("create", "User") && <AddButton dialog={<UserForm />}>Create user</AddButton>;
  const actionsOf = (user: User): Actions => [
    can("update", "User") && { label: "Edit", icon: Pencil, run: () => openDialog(<UserForm user={user} />) },
    can("update", "User") && !user.spec.vouched_by && passwordAction(user.metadata.name),
    can("delete", "User") && deletion(user, "Their password, sessions and API tokens are lost. Their VMs stay."),
  ];
  return (
    <ObjectList
      noun="users"
      listing={useListing("User")}
      tools={tools}
      empty={
        <Empty icon={UsersIcon} title="No users yet" action={tools}>
          Users log in with a password or through an identity provider.
        </Empty>
      }
      columns={[
        NAME,
        { title: "Full name", cell: ({ spec }) => spec.display_name || <None /> },
        { title: "State", cell: ({ spec }) => <Status state={spec.disabled ? "Disabled" : "Active"} /> },
        {
          title: "Logs in by",
          cell: ({ spec, status }) =>
            spec.vouched_by ? "identity provider" : status.password_set ? "password" : "API token",
        },
        { title: "Groups", look: "text", cell: ({ spec }) => <Tags items={spec.groups ?? []} /> },
        menuColumn(actionsOf),
      ]}
    />
  );
}

import { Pencil, Users as UsersIcon } from "lucide-react";
import { useRef, type ReactNode } from "react";
import { useCan } from "../../api/account";
import { api, result } from "../../api/client";
import { saveEdit } from "../../api/edit";
import { create, get, named } from "../../api/objects";
import type { Schema } from "../../api/types";
import { passwordAction } from "../../shell/AccountMenu";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, Status, Tags } from "../../ui/display";
import { EditDialog } from "../../ui/EditDialog";
import { Checkbox, FormDialog, Input } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { namesText } from "../../ui/quoting";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";

type User = Schema["User"];

const specOf = (values: Values): User["spec"] => ({
  display_name: values.text("display_name"),
  groups: values.names("groups"),
  disabled: values.flag("disabled"),
});

function UserFields({ spec = {} }: { spec?: User["spec"] }): ReactNode {
  return (
    <>
      <Input name="display_name" label="Full name" defaultValue={spec.display_name} />
      <Input
        name="groups"
        label="Groups"
        hint="Separated by commas. Put a name that contains one in double quotes."
        defaultValue={namesText(spec.groups)}
      />
    </>
  );
}

function NewUser(): ReactNode {
  // The password is a request of its own. If it is refused, the next try must not create the user again.
  const created = useRef<User>(undefined);
  const save = async (values: Values): Promise<string> => {
    const [name, spec, earlier] = [values.text("name"), specOf(values), created.current];
    if (earlier?.metadata.name === name) await saveEdit(earlier, { spec: earlier.spec }, { spec });
    created.current = await (earlier?.metadata.name === name
      ? get("User", name)
      : create("User", { metadata: { name }, spec }));
    if (values.raw("password"))
      await result(
        api.PUT("/v1/users/{name}/password", { ...named(name), body: { password: values.raw("password") } }),
      );
    return `Created user ${name}. A binding gives them a role.`;
  };
  return (
    <FormDialog title="Create a user" submit="Create user" onSubmit={save}>
      <Input name="name" label="Name" required />
      <UserFields />
      <Input
        name="password"
        label="Password"
        type="password"
        autoComplete="new-password"
        hint="Leave it empty for a program that uses API tokens."
      />
    </FormDialog>
  );
}

function EditUser({ user }: { user: User }): ReactNode {
  return (
    <EditDialog title={`Edit ${user.metadata.name}`} object={user} read={(values) => ({ spec: specOf(values) })}>
      <UserFields spec={user.spec} />
      <Checkbox
        name="disabled"
        label="Disabled"
        hint="Their sessions and tokens stop working."
        defaultChecked={user.spec.disabled}
      />
    </EditDialog>
  );
}

export function Users(): ReactNode {
  const can = useCan();
  const tools = can("create", "User") && <AddButton dialog={<NewUser />}>Create user</AddButton>;
  const actionsOf = (user: User): Actions => [
    can("update", "User") && { label: "Edit", icon: Pencil, run: () => openDialog(<EditUser user={user} />) },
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

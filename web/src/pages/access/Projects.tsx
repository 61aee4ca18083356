import { Folder, Pencil } from "lucide-react";
import type { ReactNode } from "react";
import { useCan } from "../../api/account";
import { create, patch } from "../../api/objects";
import type { Schema } from "../../api/types";
import { exactMib } from "../../format";
import { AddButton } from "../../ui/AddButton";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, Usage } from "../../ui/display";
import { FormDialog, Input, Row } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Column } from "../../ui/Table";
import type { Values } from "../../ui/values";
import { QUOTAS } from "../overview/Capacity";

type Project = Schema["Project"];

function ProjectForm({ project }: { project?: Project }): ReactNode {
  const { vms, vcpus, mem_mib, storage_mib } = project?.spec.quota ?? {};
  const size = (value?: number | null): string => (typeof value === "number" ? exactMib(value) : "");
  const save = async (values: Values): Promise<string> => {
    const quota = {
      vms: values.integer("vms") ?? null,
      vcpus: values.integer("vcpus") ?? null,
      mem_mib: values.mib("mem_mib") ?? null,
      storage_mib: values.mib("storage_mib") ?? null,
    };
    const [name, spec] = [
      project?.metadata.name ?? values.text("name"),
      { description: values.text("description"), quota },
    ];
    await (project ? patch("Project", name, { spec }) : create("Project", { metadata: { name }, spec }));
    return `Saved project ${name}`;
  };
  return (
    <FormDialog
      title={project ? `Edit ${project.metadata.name}` : "Create a project"}
      submit={project ? "Save" : "Create project"}
      onSubmit={save}
    >
      {!project && <Input name="name" label="Name" required />}
      <Input name="description" label="Description" defaultValue={project?.spec.description} />
      <h3>Quota</h3>
      <Row>
        <Input name="vms" label="VMs" placeholder="No limit" inputMode="numeric" defaultValue={vms ?? ""} />
        <Input name="vcpus" label="vCPUs" placeholder="No limit" inputMode="numeric" defaultValue={vcpus ?? ""} />
      </Row>
      <Row>
        <Input name="mem_mib" label="Memory" placeholder="No limit" defaultValue={size(mem_mib)} />
        <Input name="storage_mib" label="Storage" placeholder="No limit" defaultValue={size(storage_mib)} />
      </Row>
    </FormDialog>
  );
}

const USAGE = QUOTAS.map(({ field, label, format }): Column<Project> => ({
  title: label,
  cell: ({ spec, status }) => {
    const [used, limit] = [status.used?.[field] ?? 0, spec.quota?.[field]];
    return typeof limit === "number" ? (
      <Usage value={used} max={limit} text={`${format(used)} of ${format(limit)}`} />
    ) : (
      format(used)
    );
  },
}));

export function Projects(): ReactNode {
  const can = useCan();
  const tools = can("create", "Project") && <AddButton dialog={<ProjectForm />}>Create project</AddButton>;
  const actionsOf = (project: Project): Actions => [
    can("update", "Project") && {
      label: "Edit",
      icon: Pencil,
      run: () => openDialog(<ProjectForm project={project} />),
    },
    can("delete", "Project") &&
      project.metadata.name !== "default" && {
        ...deletion(project, "Its quota is lost. The backups of its former VMs stay, for admins."),
        obstacle: project.status.used?.vms ? "has VMs" : undefined,
      },
  ];
  return (
    <ObjectList
      noun="projects"
      listing={useListing("Project")}
      tools={tools}
      empty={<Empty icon={Folder} title="No projects" action={tools} />}
      columns={[
        NAME,
        ...USAGE,
        { title: "Description", look: "text", cell: ({ spec }) => spec.description || <None /> },
        menuColumn(actionsOf),
      ]}
    />
  );
}

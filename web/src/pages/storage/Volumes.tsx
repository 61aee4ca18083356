import { Copy, Download, HardDrive, Plus, Upload } from "lucide-react";
import type { ReactNode } from "react";
import { ANYWHERE, currentProject, useCan } from "../../api/account";
import { create, startTask } from "../../api/objects";
import type { Schema } from "../../api/types";
import { inspect, startUpload, volumeSender } from "../../api/upload";
import { MIB, mib } from "../../format";
import { useStore } from "../../store";
import { Button } from "../../ui/Button";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, ObjectLink, Status } from "../../ui/display";
import { FormDialog, Input } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";
import { PoolSelect, ProjectSelect } from "../choices";
import { refusePacked } from "../images/dialogs";
import { projectOf } from "../vms/facts";

type Volume = Schema["Volume"];

function NewVolume({ isUpload }: { isUpload?: boolean }): ReactNode {
  const save = async (values: Values): Promise<string | undefined> => {
    const [metadata, place] = [
      { name: values.text("name") },
      { pool: values.text("pool"), project: values.text("project") },
    ];
    if (!isUpload)
      return create("Volume", { metadata, spec: { ...place, size_mib: values.mib("size_mib") } }).then(
        () => `Created volume ${metadata.name}`,
      );
    const file = values.file("file");
    const { format, diskBytes } = refusePacked(await inspect(file));
    const made = await create("Volume", {
      metadata,
      spec: {
        ...place,
        size_mib: Math.ceil(diskBytes / MIB),
        upload: { size_bytes: file.size, format, source: file.name },
      },
    });
    startUpload(metadata.name, file, volumeSender(made.metadata.name));
  };
  return (
    <FormDialog
      title={isUpload ? "Upload a volume" : "Create a volume"}
      submit={isUpload ? "Upload" : "Create volume"}
      onSubmit={save}
    >
      <Input name="name" label="Name" required />
      {isUpload ? (
        <Input name="file" label="File" type="file" hint="qcow2, raw or vmdk." />
      ) : (
        <Input name="size_mib" label="Size" defaultValue="20 GiB" required />
      )}
      <PoolSelect />
      <ProjectSelect kind="Volume" />
    </FormDialog>
  );
}

function CopyVolume({
  volume: {
    metadata: { name },
    spec,
  },
}: {
  volume: Volume;
}): ReactNode {
  const start = (values: Values): Promise<string> =>
    startTask("Volume", name, { copy_volume: { name: values.text("name"), pool: values.optional("pool") } }).then(
      () => `Copying ${name}`,
    );
  return (
    <FormDialog title={`Copy ${name}`} submit="Copy" onSubmit={start}>
      <Input name="name" label="Name" defaultValue={`${name}-copy`} required />
      <PoolSelect none={`The same: ${spec.pool}`} />
    </FormDialog>
  );
}

function download({ metadata: { name } }: Volume): void {
  Object.assign(document.createElement("a"), {
    href: `/v1/volumes/${name}/content`,
    download: `${name}.qcow2`,
  }).click();
}

export function Volumes(): ReactNode {
  const [can, listing] = [useCan(), useListing("Volume", { project: useStore(currentProject) })];
  const tools = can("create", "Volume", ANYWHERE) && (
    <div className="actions">
      <Button icon={Upload} onClick={() => openDialog(<NewVolume isUpload />)}>
        Upload
      </Button>
      <Button tone="accent" icon={Plus} onClick={() => openDialog(<NewVolume />)}>
        Create volume
      </Button>
    </div>
  );
  const actionsOf = (volume: Volume, project = projectOf(volume)): Actions => [
    can("update", "Volume", project) &&
      can("create", "Volume", project) && {
        label: "Copy",
        icon: Copy,
        run: () => openDialog(<CopyVolume volume={volume} />),
      },
    can("update", "Volume", project) && { label: "Download", icon: Download, run: () => download(volume) },
    can("delete", "Volume", project) && {
      ...deletion(volume, `All data on this volume of ${mib(volume.spec.size_mib ?? 0)} are lost for good.`),
      obstacle: volume.status.vms?.length ? "is attached" : undefined,
    },
  ];
  return (
    <ObjectList
      noun="volumes"
      {...{ listing, tools }}
      empty={
        <Empty icon={HardDrive} title="No volumes" action={tools}>
          A volume is a disk of its own, which outlives the VMs that it is attached to.
        </Empty>
      }
      columns={[
        NAME,
        { title: "State", cell: ({ status }) => <Status state={status.uploading ? "Uploading" : "Ready"} /> },
        { title: "Size", cell: ({ spec }) => mib(spec.size_mib ?? 0) },
        { title: "Pool", cell: ({ spec }) => spec.pool },
        { title: "Project", sort: "project", look: "minor", cell: projectOf },
        {
          title: "Attached to",
          cell: ({ status: { vms = [] } }) =>
            vms.length > 0 ? (
              vms.map((vm) => (
                <div key={vm}>
                  <ObjectLink kind="Vm" name={vm} />
                </div>
              ))
            ) : (
              <None />
            ),
        },
        menuColumn(actionsOf),
      ]}
    />
  );
}

import {
  ArrowRightLeft,
  Copy,
  Download,
  FolderInput,
  HardDrive,
  Maximize2,
  Pencil,
  Plus,
  Ruler,
  TextCursorInput,
  Upload,
} from "lucide-react";
import type { ReactNode } from "react";
import { ANYWHERE, currentProject, useCan, type Can } from "../../api/account";
import { startTask } from "../../api/objects";
import type { Schema } from "../../api/types";
import { mib } from "../../format";
import { useStore } from "../../store";
import { dialogAction } from "../../ui/actions";
import { Button } from "../../ui/Button";
import { deletion } from "../../ui/confirm";
import { openDialog } from "../../ui/Dialog";
import { None, ObjectLink, Status } from "../../ui/display";
import { download } from "../../ui/download";
import { FormDialog, Input } from "../../ui/Form";
import type { Actions } from "../../ui/Menu";
import { menuColumn, NAME, ObjectList, useListing } from "../../ui/ObjectList";
import { Empty } from "../../ui/states";
import type { Values } from "../../ui/values";
import { PoolSelect } from "../choices";
import { TransferDialog } from "../TransferDialog";
import { projectOf } from "../vms/facts";
import { NewVolume } from "./NewVolume";
import { measureVolume } from "./UsedSpace";
import { EditVolume, GrowVolume, MoveVolume, RenameVolume } from "./volumeForms";

type Volume = Schema["Volume"];

function CopyVolume({
  volume: {
    metadata: { name, uid },
    spec,
  },
}: {
  volume: Volume;
}): ReactNode {
  const start = (values: Values): Promise<string> =>
    startTask("Volume", uid, { copy_volume: { name: values.text("name"), pool: values.optional("pool") } }).then(
      () => `Copying ${name}`,
    );
  return (
    <FormDialog title={`Copy ${name}`} submit="Copy" onSubmit={start}>
      <Input name="name" label="Name" defaultValue={`${name}-copy`} required />
      <PoolSelect none={`The same: ${spec.pool}`} />
    </FormDialog>
  );
}

export function actionsOf(volume: Volume, can: Can): Actions {
  const [
    {
      metadata: { name },
      spec,
      status,
    },
    project,
  ] = [volume, projectOf(volume)];
  const isFile = typeof spec.lun !== "number";
  const changes = [
    dialogAction("Edit", Pencil, <EditVolume volume={volume} />),
    isFile && dialogAction("Grow", Maximize2, <GrowVolume volume={volume} />),
    isFile && dialogAction("Move", ArrowRightLeft, <MoveVolume volume={volume} />),
    dialogAction("Rename", TextCursorInput, <RenameVolume volume={volume} />),
    {
      ...dialogAction("Move to a project", FolderInput, <TransferDialog kind="Volume" object={volume} />),
      obstacle: status.vms?.length ? "is attached" : undefined,
    },
    can("create", "Volume", project) && dialogAction("Copy", Copy, <CopyVolume volume={volume} />),
    isFile && { label: "Show used space", icon: Ruler, run: () => measureVolume(volume) },
    {
      label: "Download",
      icon: Download,
      run: () => download(`/v1/volumes/${volume.metadata.uid}/content`, `${name}.qcow2`),
    },
  ];
  return [
    ...(can("update", "Volume", project) ? changes : []),
    can("delete", "Volume", project) && {
      ...deletion(volume, `All data on this ${mib(spec.size_mib ?? 0)} volume will be lost.`),
      obstacle: status.vms?.length ? "is attached" : undefined,
    },
  ];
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
  return (
    <ObjectList
      noun="volumes"
      {...{ listing, tools }}
      empty={
        <Empty icon={HardDrive} title="No volumes" action={tools}>
          A volume is an independent disk that outlives the VMs it is attached to.
        </Empty>
      }
      columns={[
        NAME,
        { title: "State", cell: ({ status }) => <Status state={status.uploading ? "Uploading" : "Ready"} /> },
        { title: "Size", cell: ({ spec }) => mib(spec.size_mib ?? 0) },
        { title: "Pool", cell: ({ spec }) => (spec.host ? `${spec.pool} on ${spec.host}` : spec.pool) },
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
        { title: "Description", look: "text", cell: ({ spec }) => spec.description || <None /> },
        menuColumn((volume: Volume) => actionsOf(volume, can)),
      ]}
    />
  );
}

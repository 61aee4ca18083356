import { Plus, Trash2 } from "lucide-react";
import type { ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { ANYWHERE, useCan } from "../../api/account";
import { remove } from "../../api/objects";
import type { Schema } from "../../api/types";
import { count, mib } from "../../format";
import { Button } from "../../ui/Button";
import { confirm } from "../../ui/confirm";
import { closeDialog, Dialog } from "../../ui/Dialog";

export function TemplateVersions({ template }: { template: Schema["Template"] }): ReactNode {
  const [can, { name, uid }, { versions, project }] = [useCan(), template.metadata, template.spec];
  const createVm = (version: number): void => {
    closeDialog();
    navigate(`/create?from=template&source=${name}&version=${version}`);
  };
  const askToDelete = (version: number): void =>
    confirm({
      title: `Delete version ${version} of ${name}?`,
      submit: "Delete",
      consequence: "Its images are lost for good, unless a VM uses them. VMs made from it stay.",
      run: () => remove("Template", uid, { version, images: true }),
      done: `Deleted version ${version} of ${name}`,
    });
  return (
    <Dialog title={`Versions of ${name}`}>
      <div className="panel-body">
        <ul className="rows panel">
          {versions.toReversed().map(({ number, vm, source }, index) => (
            <li key={number}>
              <span className="grow">
                <b>Version {number}</b>
                <br />
                <small>
                  {count(vm.cpus ?? 1, "vCPU")}, {mib(vm.mem_mib)}
                  {source && `, from ${source}`}
                </small>
              </span>
              {index > 0 && can("delete", "Template", project) && (
                <Button icon={Trash2} label={`Delete version ${number}`} onClick={() => askToDelete(number)} />
              )}
              {can("create", "Vm", ANYWHERE) && (
                <Button icon={Plus} aria-label={`Create VM from version ${number}`} onClick={() => createVm(number)}>
                  Create VM
                </Button>
              )}
            </li>
          ))}
        </ul>
      </div>
    </Dialog>
  );
}

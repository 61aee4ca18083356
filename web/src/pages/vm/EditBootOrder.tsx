import { ArrowDown, ArrowUp } from "lucide-react";
import { useState, type ReactNode } from "react";
import { hasProcess, plannedSpec } from "../../api/nextStart";
import type { Vm } from "../../api/types";
import { Button } from "../../ui/Button";
import { bootFields, bootOrder, networkText } from "./devices";
import { EditVmDialog } from "./EditVmDialog";

export function EditBootOrder({ vm }: { vm: Vm }): ReactNode {
  const spec = plannedSpec(vm);
  const [stored, { disks = [], nics = [] }] = [bootOrder(spec), spec];
  const [order, setOrder] = useState([...new Set([...stored, ...nics.flatMap(({ mac }) => mac ?? [])])]);
  const move = (id: string, to: number): void => setOrder(order.filter((other) => other !== id).toSpliced(to, 0, id));
  const device = (id: string, nic = nics.find(({ mac }) => mac === id)): ReactNode =>
    nic ? (
      <label className="grow">
        <input type="checkbox" name="boot" value={id} defaultChecked={stored.includes(id)} /> Network boot (PXE){" "}
        <span className="muted">on {networkText(nic)}</span>
      </label>
    ) : (
      <span className="grow">
        <input type="hidden" name="boot" value={id} />
        {disks.some(({ name }) => name === id) ? "Disk" : "CD-ROM drive"} <b>{id}</b>
      </span>
    );
  return (
    <EditVmDialog
      shape="box"
      title={`Boot order of ${vm.metadata.name}`}
      submit={hasProcess(vm) ? "Save for the next start" : undefined}
      vm={vm}
      read={(values) => ({ spec: bootFields(spec, values.all("boot")) })}
    >
      <p>The firmware tries these devices from top to bottom.</p>
      <ol className="rows panel">
        {order.map((id, index) => (
          <li key={id}>
            {device(id)}
            <Button icon={ArrowUp} label={`Move ${id} up`} disabled={index === 0} onClick={() => move(id, index - 1)} />
            <Button
              icon={ArrowDown}
              label={`Move ${id} down`}
              disabled={id === order.at(-1)}
              onClick={() => move(id, index + 1)}
            />
          </li>
        ))}
      </ol>
    </EditVmDialog>
  );
}

// What the firmware boots from, and the serial numbers that the guest reads.

import type { ReactNode } from "react";
import type { Fields } from "../../api/edit";
import type { Vm } from "../../api/types";
import { EditDialog } from "../../ui/EditDialog";
import { Input, Row } from "../../ui/Form";
import type { Values } from "../../ui/values";

const SMBIOS = ["manufacturer", "product", "version", "serial", "sku", "family"];

const Place = ({ device, place }: { device: string; place: number | null | undefined }): ReactNode => (
  <Input name={`boot-${device}`} label={`Boot order of ${device}`} inputMode="numeric" defaultValue={place ?? ""} />
);

export function EditFirmware({ vm }: { vm: Vm }): ReactNode {
  const { disks = [], cdroms = [], nics = [], smbios = {} } = vm.spec;
  const read = (values: Values): Fields<Vm> => ({
    spec: {
      disks: disks.map(({ name }) => ({
        name,
        boot_order: values.integer(`boot-${name}`),
        serial: values.optional(`serial-${name}`),
      })),
      cdroms: cdroms.map(({ name }) => ({ name, boot_order: values.integer(`boot-${name}`) })),
      nics: nics.map(({ mac }) => ({ mac, boot_order: values.integer(`boot-${mac}`) })),
      smbios: Object.fromEntries(SMBIOS.map((key) => [key, values.optional(`smbios-${key}`)])),
    },
  });
  return (
    <EditDialog title="Boot order and serial numbers" object={vm} read={read}>
      {disks.map(({ name, boot_order, serial }) => (
        <Row key={name}>
          <Place device={name} place={boot_order} />
          <Input name={`serial-${name}`} label={`Serial number of ${name}`} defaultValue={serial} />
        </Row>
      ))}
      {cdroms.map(({ name, boot_order }) => (
        <Place key={name} device={name} place={boot_order} />
      ))}
      {nics.map(({ mac, boot_order }) => (
        <Place key={mac} device={mac ?? ""} place={boot_order} />
      ))}
      {SMBIOS.map((key) => (
        <Input key={key} name={`smbios-${key}`} label={`SMBIOS ${key}`} defaultValue={smbios[key]} />
      ))}
    </EditDialog>
  );
}

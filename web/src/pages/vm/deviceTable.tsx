// What the tables of a VM's devices share.

import type { Vm } from "../../api/types";
import { Menu, type Actions } from "../../ui/Menu";
import type { Column } from "../../ui/Table";

export interface DevicesProps {
  vm: Vm;
  mayEdit: boolean;
}

export const deviceMenu = <T,>(nameOf: (row: T) => string, actionsOf: (row: T) => Actions): Column<T> => ({
  title: "Actions",
  look: "end",
  cell: (row) => <Menu label={`Actions for ${nameOf(row)}`} actions={actionsOf(row)} />,
});

// What remedies can do with the cluster as a whole.

import { Pencil, Plus } from "lucide-react";
import type { Schema } from "../../api/types";
import { dialogAction } from "../../ui/actions";
import type { Actions } from "../../ui/Menu";
import { haActions } from "../availability/actions";
import { AddHost } from "../hosts/AddHost";
import { EditAddressRanges } from "./AddressRanges";
import { scheduleBackups } from "./ClusterBackups";
import { UPGRADE } from "./General";
import { EditIsolation } from "./Isolation";
import { EditLogins } from "./Logins";
import { EditPolicies } from "./Policies";
import { ADOPT_DEFAULTS, CORRECT_TIME } from "./upkeep";

export const actionsOf = (cluster: Schema["Cluster"]): Actions => [
  ...haActions(cluster),
  UPGRADE,
  ADOPT_DEFAULTS,
  CORRECT_TIME,
  scheduleBackups(cluster),
  dialogAction("Add host", Plus, <AddHost />),
  dialogAction("Edit policies", Pencil, <EditPolicies cluster={cluster} />),
  dialogAction("Edit isolation", Pencil, <EditIsolation cluster={cluster} />),
  dialogAction("Edit login settings", Pencil, <EditLogins cluster={cluster} />),
  dialogAction("Edit address ranges", Pencil, <EditAddressRanges cluster={cluster} />),
];

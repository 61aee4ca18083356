import { ArrowRightLeft, FlaskConical, Pencil, Telescope } from "lucide-react";
import type { Can } from "../../api/account";
import { dialogAction } from "../../ui/actions";
import { deletion } from "../../ui/confirm";
import type { Actions } from "../../ui/Menu";
import { EditPlan } from "./planForms";
import { Takeover, Trial } from "./taskForms";
import type { RecoveryPlan } from "./text";

const mayRun = (can: Can): boolean => can("update", "RecoveryPlan") && can("operate", "Host");

export const taskActions = (plan: RecoveryPlan, can: Can): Actions => [
  can("read", "Vm") && dialogAction("Forecast", Telescope, <Trial about={plan} action="forecast" />),
  mayRun(can) && dialogAction("Drill", FlaskConical, <Trial about={plan} action="drill" />),
  mayRun(can) && dialogAction("Fail over", ArrowRightLeft, <Takeover about={plan} />),
];

export const planActions = (plan: RecoveryPlan, can: Can): Actions => [
  can("update", "RecoveryPlan") && dialogAction("Edit", Pencil, <EditPlan plan={plan} />),
  can("delete", "RecoveryPlan") &&
    deletion(plan, "The results of its drills are lost. The backups, and VMs that it has taken over, stay."),
];

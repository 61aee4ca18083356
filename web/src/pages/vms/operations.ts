// What can be done to one VM or to many alike.

import { CirclePower, MoveRight, Pause, Play, Power, RotateCw, Save, Zap, type LucideIcon } from "lucide-react";
import { api, result } from "../../api/client";
import { create, named, startTask } from "../../api/objects";
import type { Schema, Vm } from "../../api/types";

/** How long a guest may take to shut down, as on the command line. */
const timeout_s = 60;

export interface Operation {
  label: string;
  icon: LucideIcon;
  phases: Schema["VmPhase"][];
  /** As in "Starting web". */
  doing: string;
  run: (uid: string) => Promise<unknown>;
  /** What is lost by it. */
  loss?: string;
}

const setPower = (power: Schema["Power"]) => (uid: string) =>
  result(api.PUT("/v1/vms/{name}/power", { ...named(uid), body: { power } }));
const act = (what: Schema["Act"]) => (uid: string) => startTask("Vm", uid, what);

const UNSAVED = "The guest gets no warning, and loses whatever it has not written to its disks.";

export const START: Operation = {
  label: "Start",
  icon: Play,
  phases: ["Stopped", "Failed", "Saved", "Paused"],
  doing: "Starting",
  run: setPower("running"),
};
export const SHUT_DOWN: Operation = {
  label: "Shut down",
  icon: Power,
  phases: ["Running"],
  doing: "Shutting down",
  run: act({ shutdown: { timeout_s } }),
};
export const REBOOT: Operation = {
  label: "Reboot",
  icon: RotateCw,
  phases: ["Running"],
  doing: "Rebooting",
  run: act({ reboot: { timeout_s } }),
};
export const MIGRATE: Operation = {
  label: "Migrate",
  icon: MoveRight,
  phases: ["Running", "Paused"],
  doing: "Migrating",
  run: (vm_name) => create("Migration", { spec: { vm_name } }),
};

export const POWER: Operation[] = [
  START,
  SHUT_DOWN,
  REBOOT,
  { label: "Pause", icon: Pause, phases: ["Running"], doing: "Pausing", run: setPower("paused") },
  { label: "Save to disk", icon: Save, phases: ["Running", "Paused"], doing: "Saving", run: act("save") },
  { label: "Reset", icon: Zap, phases: ["Running"], doing: "Resetting", run: act("reset"), loss: UNSAVED },
  {
    label: "Force off",
    icon: CirclePower,
    phases: ["Pending", "Starting", "Running", "Paused", "Saved", "Failed"],
    doing: "Forcing off",
    run: setPower("stopped"),
    loss: `${UNSAVED} Saved memory is discarded.`,
  },
];

export const applies = ({ phases }: Pick<Operation, "phases">, { status }: Vm): boolean =>
  phases.includes(status.phase);

// Waits for the result of a task.

import { isPassing } from "./client";
import { get } from "./objects";
import type { Schema } from "./types";

/** Short enough that a result seems to come at once. */
const POLL_MS = 500;
/** Time for a slow BMC or a large pool, and for an election in between. */
const WAIT_MS = 600_000;

type Task = Schema["Task"];

/** The status of a task once it has succeeded. Any other end is thrown. */
export async function outcomeOf(started: Task | undefined): Promise<Task["status"]> {
  const deadline = Date.now() + WAIT_MS;
  for (let task = started; task && Date.now() < deadline;) {
    const { phase, message } = task.status;
    if (phase === "Succeeded") return task.status;
    if (phase === "Failed" || phase === "Cancelled") throw new Error(message || "the task was cancelled");
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    try {
      task = await get("Task", task.metadata.uid);
    } catch (error) {
      if (!isPassing(error)) throw error;
    }
  }
  throw new Error("the task has not finished yet; see `dunlin task list`");
}

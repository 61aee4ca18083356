// What the tests of VMs share.

import { expect, type Page } from "@playwright/test";
import { button, fill, send, state } from "../browser";
import { dunlin, GUEST, json } from "../cluster";
import { review } from "./admin";

export const vmOf = (name: string) => json(`vm show ${name}`);

export const pending = (page: Page) => page.getByRole("list", { name: "Pending changes" }).getByRole("listitem");

export async function reboot(page: Page, name: string) {
  const { incarnation } = vmOf(name).status;
  await button(page, "Reboot now").click();
  await expect.poll(() => vmOf(name).status.incarnation).toBeGreaterThan(incarnation);
  await expect.poll(() => vmOf(name).status.phase).toBe("Running");
  await expect(pending(page)).toHaveCount(0);
}

/** Sends the form for a new VM, which has to be open. */
export async function createVm(page: Page, fields: Parameters<typeof fill>[1], phase = "Running") {
  await fill(page, fields);
  await review(page, `create ${fields.Name}`);
  await send(page);
  await expect(state(page)).toHaveText(phase);
}

export function importBootImage() {
  if (!dunlin("image list").includes("boot")) dunlin(`image import boot ${GUEST}/boot.qcow2`);
}

/** Leaves the hosts' room and CPU time to the next test. */
export function stopAll() {
  if (json("vm list --field-selector spec.power=running").items.length > 0)
    dunlin("vm destroy --field-selector spec.power=running --yes --wait");
}

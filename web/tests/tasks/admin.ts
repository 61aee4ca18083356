// The steps that the tests of a cluster's administration share.

import { readFileSync } from "node:fs";
import { expect, type Page } from "@playwright/test";
import { button, choose, expectAccessible, fill, logIn, settled, submit } from "../browser";
import { addUser, dunlin } from "../cluster";

export async function asAdmin({ page }: { page: Page }) {
  if (!dunlin("user list").includes("admin")) addUser("admin", "admin");
  await logIn(page, "admin");
}

/** Checks what is on the screen. With `PICTURES` set to a folder, it also leaves a picture there. */
export async function review(page: Page, name: string) {
  await settled(page);
  await expectAccessible(page);
  const folder = process.env.PICTURES;
  if (folder) await page.screenshot({ path: `${folder}/${name.toLowerCase().replace(/\W+/g, "-")}.png` });
}

/** Opens a dialog by a button, or by a menu and its item, and sends its form. */
export async function complete(page: Page, opener: string | [string, string], fields: Parameters<typeof fill>[1] = {}) {
  await (typeof opener === "string" ? button(page, opener).first().click() : choose(page, ...opener));
  await fill(page, fields);
  await review(page, await page.getByRole("dialog").locator("h2").innerText());
  await submit(page);
}

export async function downloaded(page: Page, start: () => Promise<void>) {
  const [download] = await Promise.all([page.waitForEvent("download"), start()]);
  expect(await download.failure()).toBeNull();
  return readFileSync(await download.path());
}

export const startVm = (name: string, flags = "") =>
  dunlin(`vm create ${name} --driver test --start --wait ${flags}`.trim());

// Bad input, lost sessions and lost controllers.

import { execFileSync } from "node:child_process";
import { createHash, randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { expect } from "@playwright/test";
import { parseMib } from "../src/format";
import { button, choose, expectAccessible, fill, logIn, row, send, state, submit, test, visit } from "./browser";
import { addUser, CLUSTER, dunlin, GUEST, json, PASSWORD, portal } from "./cluster";
import { apply } from "./demo";

const MARKUP = `<img src=x onerror="document.title='run'"><b>bold</b>`;

/** Kills a controller, and returns the function that starts it again. */
function killController(id: number) {
  const [pid] = execFileSync("pgrep", ["-f", `${CLUSTER}/controller-${id}/data`], { encoding: "utf8" }).split("\n");
  process.kill(Number(pid), "SIGKILL");
  return () => dunlin(`up --dir ${CLUSTER}`);
}

test.beforeAll(() => {
  // After a failure this runs again.
  if (dunlin("user list").includes("admin")) return;
  addUser("admin", "admin");
  dunlin(`image import boot ${GUEST}/boot.qcow2`);
});

test("sizes are read as people type them, or refused", () => {
  const sizes = ["2048", "2G", " 2 gb ", "2\u00a0GiB", "２Ｇ", "2.0g", "2,0 G", "2048 M"];
  expect(sizes.map((text) => parseMib(text))).toEqual(sizes.map(() => 2048));
  expect(
    ["", "two", "-1", "2,048", "2 GiBs", "1e3"].map((text) => parseMib(text)).filter((size) => size !== undefined),
  ).toEqual([]);
});

test("errors stand beside their fields", async ({ page }) => {
  dunlin("vm create taken --driver test");
  await logIn(page, "admin", "/create");
  const refusals: [string, string, RegExp][] = [
    ["Name", "Not a name!", /name/i],
    ["Name", "taken", /exists|taken/],
    ["Memory", "plenty", /such as 512 MiB/],
    ["Memory", "1M", /out of range/],
    ["vCPUs", "0", /out of range/],
    ["SSH keys", "-----BEGIN OPENSSH PRIVATE KEY-----", /private key/],
    ["SSH keys", "ssh-ed25519 AAAAC3Nz", /cut off/],
    ["User", "no one", /name of a user/],
  ];
  for (const [label, value, message] of refusals) {
    await fill(page, { Name: "fine", Memory: "64M", vCPUs: "1", "SSH keys": "", [label]: value });
    await send(page);
    await expect(page.getByLabel(label, { exact: true })).toHaveAccessibleDescription(message);
    await expect(page.getByLabel(label, { exact: true })).toBeFocused();
  }
  await expectAccessible(page);
  writeFileSync(`${CLUSTER}/packed.img`, gzipSync("disk"));
  await visit(page, "/images");
  await button(page, "Upload image").click();
  await fill(page, { File: `${CLUSTER}/packed.img` });
  await send(page);
  await expect(page.getByLabel("File")).toHaveAccessibleDescription(/gzip/);
});

test("users' text stays text", async ({ page }) => {
  apply([{ kind: "Project", metadata: { name: "odd" }, spec: { description: MARKUP } }]);
  await logIn(page, "admin", "/access/projects");
  await expect(row(page, "odd")).toContainText(MARKUP);
  await visit(page, `/vms/${encodeURIComponent(MARKUP)}`);
  await expect(page.getByRole("heading", { level: 1 })).toContainText("<img");
  await expect(page.locator("main img")).toHaveCount(0);
  await visit(page, "/nothing/here");
  await expect(page.getByText("There is no such page")).toBeVisible();
});

test("a form keeps its contents when the session ends", async ({ page }) => {
  await logIn(page, "admin", "/vms/taken");
  await button(page, "Edit notes and labels").click();
  await fill(page, { Labels: "kept=yes" });
  await page.evaluate(() => fetch("/v1/logout", { method: "POST" }));
  const login = page.getByRole("dialog", { name: "Your session has ended" });
  await login.getByLabel("Password").fill("wrong");
  await page.keyboard.press("Enter");
  await expect(login.getByRole("alert")).toBeVisible();
  await expectAccessible(page);
  await login.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
  await expect(login).toBeHidden();
  await submit(page);
  expect(json("vm show taken").metadata.labels).toEqual({ kept: "yes" });
});

test("a form and an upload outlive their controller", async ({ page }) => {
  const data = randomBytes(40 << 20);
  writeFileSync(`${CLUSTER}/large.raw`, data);
  await logIn(page, "admin", "/images");
  // The controller dies before the third part.
  let restart: (() => void) | undefined;
  await page.route("**/v1/uploads/*", async (route) => {
    const headers = route.request().headers();
    if (headers["content-range"]?.startsWith(`bytes ${16 << 20}-`)) restart ??= killController(1);
    await route.continue();
  });
  await button(page, "Upload image").click();
  await submit(page, { File: `${CLUSTER}/large.raw` });
  await expect(page.getByText("The connection to the controller is lost")).toBeVisible();
  await button(page, "Import from URL").click();
  await fill(page, { URL: "https://images.invalid/disk", Name: "kept" });
  await send(page);
  await expect(page.getByRole("dialog").getByRole("alert")).toContainText("cannot be reached");
  restart?.();
  await expect(page.getByText("The connection to the controller is lost")).toBeHidden();
  await expect(page.getByLabel("Name", { exact: true })).toHaveValue("kept");
  await page.keyboard.press("Escape");
  await expect(row(page, "large")).toBeVisible();
  expect(json("image show large").spec.sha256).toBe(createHash("sha256").update(data).digest("hex"));
});

test("`dunlin portal` and its consoles go on at another controller, and after a restart of the VM", async ({
  page,
}) => {
  dunlin("vm create web --mem-mib 128 --disk image=boot --vnc auto --vnc-password secret --start --wait");
  const { link, stop } = await portal();
  await page.goto(link);
  await visit(page, "/vms/web/console");
  await fill(page, { Password: "secret" });
  await send(page);
  await expect(page.locator(".display canvas")).not.toHaveAttribute("width", "0");
  const opened = page.waitForEvent("popup");
  await button(page, "Serial").click();
  await button(page, "Open in a window").click();
  const popup = await opened;
  await visit(page, "/vms/web");
  await expect(popup.locator(".xterm-rows")).toContainText("tick");
  const restart = killController(1);
  await choose(page, "Power", "Force off");
  await submit(page);
  await expect(popup.getByText("The VM is stopped")).toBeVisible();
  await button(page, "Start").click();
  await expect(state(page)).toHaveText("Running");
  await expect.poll(() => dunlin("vm logs web")).toMatch(/boot 2[^]*ready/);
  await button(popup, "Paste").click();
  await submit(popup, { Text: "sh echo $((6*7))x\n" });
  await expect(popup.locator(".xterm-rows")).toContainText("42x");
  await expectAccessible(popup);
  stop();
  restart();
});

test("rows keep their places under the pointer", async ({ page }) => {
  await logIn(page, "admin", "/vms");
  await row(page, "taken").hover();
  dunlin("vm create aaa --driver test");
  await expect(page.locator("tbody tr")).toHaveText([/^taken/, /^web/, /^aaa/]);
  await page.mouse.move(0, 0);
  await expect(page.locator("tbody tr")).toHaveText([/^aaa/, /^taken/, /^web/]);
});

test("the heat map holds 2,500 hosts", async ({ page }) => {
  // So many agents do not fit on this machine, so the list is made from a real host.
  const [real] = json("host list").items;
  const host = (index: number) => ({
    ...real,
    metadata: { name: `h${index}` },
    spec: { zone: `z${index % 3}`, rack: `r${index % 63}` },
  });
  await page.route(/\/v1\/hosts\?fields/, (route) =>
    route.fulfill({ json: { items: Array.from({ length: 2_500 }, (_, index) => host(index)) } }),
  );
  await logIn(page, "admin", "/hosts?view=map");
  await expect(page.locator("a.cell")).toHaveCount(2_500);
  await page.locator("a.cell").first().focus();
  await page.keyboard.press("ArrowRight");
  await page.keyboard.press("Enter");
  await expect(page).toHaveURL(/\/hosts\/h63$/);
});

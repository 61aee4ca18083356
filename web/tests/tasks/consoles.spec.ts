// Consoles, the guest agent and adoption, with QEMU.

import { execFileSync, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { button, choose, fill, link, row, send, state, test, visit } from "../browser";
import { CLUSTER, dunlin, GUEST, portal } from "../cluster";
import { apply } from "../demo";
import { asAdmin, complete, review } from "./admin";
import { stopAll, vmOf } from "./guests";

test.beforeEach(asAdmin);
test.afterEach(stopAll);

test("29: send Ctrl-Alt-Del, and paste for a German keyboard", async ({ page }) => {
  dunlin("vm create desk --mem-mib 64 --vnc auto --start --wait");
  // QEMU's extended key event: 255, 0, whether the key goes down, the keysym, and the scan code.
  const pressed: number[] = [];
  page.on("websocket", (socket) =>
    socket.on("framesent", ({ payload }) => {
      if (typeof payload !== "string" && payload.length === 12 && payload.readUInt32BE() === 0xff000001)
        pressed.push(payload.readUInt32BE(8));
    }),
  );
  await visit(page, "/vms/desk/console");
  await complete(page, "Paste", { Text: "zÖ@", "Keyboard layout of the guest": "German" });
  await expect.poll(() => pressed).toEqual([0x15, 0x2a, 0x27, 0xb8, 0x10]);
  await button(page, "Ctrl-Alt-Del").click();
  await expect.poll(() => pressed.slice(5)).toEqual([0x1d, 0x38, 0xd3]);
  await button(page, "Paste").click();
  await expect(page.getByLabel("Keyboard layout")).toHaveValue("German");
  await fill(page, { Text: "añ" });
  await send(page);
  await expect(page.getByRole("alert")).toContainText("no key for “ñ”");
  expect(pressed).toHaveLength(8);
});

test("ten consoles are open through `dunlin portal`, and all windows stay current", async ({ page, context }) => {
  dunlin("vm create watched --mem-mib 64 --vnc auto --start --wait");
  const { link: url, stop } = await portal();
  await page.goto(url);
  const windows = [];
  for (let index = 0; index < 10; index++) {
    const window = await context.newPage();
    await window.goto(new URL(`/console/watched?mode=${index % 2 ? "serial" : "display"}`, url).href);
    await expect(window.locator(".console [role=status]")).toHaveText("Connected");
    windows.push(window);
  }
  await link(page, "VMs").first().click();
  await expect(row(page, "watched")).toContainText("Running");
  // It has the stream, so another window has to take over.
  await page.close();
  for (const window of windows) await expect(window.locator(".console [role=status]")).toHaveText("Connected");
  dunlin("vm destroy watched --wait");
  for (const window of windows) await expect(window.getByText("The VM is stopped")).toBeVisible();
  stop();
});

test("the guest agent reports, freezes and runs commands", async ({ page }) => {
  dunlin(`image import kernel ${GUEST}/vmlinux`);
  dunlin(`image import initrd ${GUEST}/initrd-agent.img`);
  const kernel = {
    kernel: { image: "kernel" },
    initrd: { image: "initrd" },
    cmdline: readFileSync(`${GUEST}/cmdline`, "utf8").trim(),
  };
  apply([
    {
      kind: "Vm",
      metadata: { name: "helped" },
      spec: { mem_mib: 192, boot: { kernel }, guest_agent: {}, power: "running" },
    },
  ]);
  await expect(() => dunlin("vm guest ping helped")).toPass({ timeout: 200_000 });
  await visit(page, "/vms/helped/options");
  await expect(page.getByText("ticker")).toBeVisible();
  await review(page, "options");
  const menu = "Actions of the guest agent";
  await choose(page, menu, "Ping");
  await expect(page.getByText("The guest agent responds")).toBeVisible();
  await complete(page, [menu, "Freeze file systems"]);
  await choose(page, menu, "Thaw file systems");
  await expect(page.getByText("Thawed the file systems")).toBeVisible();
  await choose(page, menu, "Run a command");
  await fill(page, { Command: "echo $((6*7)); exit 3", "Allow commands in this VM": true });
  await send(page);
  await expect(page.getByRole("dialog").getByRole("status")).toHaveText(/Exit status 3\s*42/);
  await review(page, "run a command");
  await button(page, "Close").click();
  await choose(page, menu, "Forbid commands");
  await expect.poll(() => vmOf("helped").spec.guest_agent).toEqual({ exec: false });
  await choose(page, menu, "Send a request");
  await fill(page, { "Agent command": "guest-get-host-name" });
  await send(page);
  await expect(page.getByRole("dialog").getByRole("status")).toContainText("ticker");
  await button(page, "Close").click();
  await visit(page, "/vms/helped/hardware");
  await button(page, "Read counters").click();
  await expect(page.getByText(/last on CPU \d/)).toBeVisible();
});

test("a guest that was started by hand is adopted and released", async ({ page }) => {
  // An agent finds the processes of its own network namespace.
  const agent = execFileSync("pgrep", ["-of", `agent.*${CLUSTER}/host-1/data`], { encoding: "utf8" }).trim();
  const qemu = `qemu-system-x86_64 -name stray -m 64 -nodefaults -display none -qmp unix:${CLUSTER}/stray.qmp,server=on,wait=off`;
  const guest = spawn("nsenter", ["-t", agent, "-n", ...qemu.split(" ")], { stdio: "ignore" });
  try {
    await visit(page, "/vms");
    await link(page, "Adopt").click();
    await row(page, "stray").getByRole("button", { name: "Adopt" }).click();
    await fill(page, { Name: "foundling" });
    await review(page, "adopt");
    await send(page);
    await expect(state(page)).toHaveText("Running");
    expect(vmOf("foundling").status.pid).toBe(guest.pid);
    await complete(page, ["More actions", "Release"]);
    await expect.poll(() => dunlin("vm list")).not.toContain("foundling");
    await expect.poll(() => dunlin("vm list --unmanaged")).toContain("stray");
  } finally {
    guest.kill();
  }
});

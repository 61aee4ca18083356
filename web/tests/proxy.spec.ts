// The portal behind nginx: the client's address, and what users see if a line of the manual's configuration is missing.

import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { button, logIn, row, submit, test } from "./browser";
import { addUser, CLUSTER, dunlin, PASSWORD } from "./cluster";
import { nginx } from "./nginx";

test.beforeAll(() => {
  addUser("admin", "admin");
  dunlin("vm create web --driver test --mem-mib 64 --start --wait");
});

test("the audit log has the client's address, and not one that it has forged", async () => {
  const url = `${await nginx(8443)}/v1/login`;
  const lastAddress = () => {
    const options = "--fail --silent --insecure --noproxy * --interface 127.0.0.77 -H X-Forwarded-For:203.0.113.9";
    execFileSync("curl", [...options.split(" "), "--json", JSON.stringify({ user: "admin", password: PASSWORD }), url]);
    return JSON.parse(dunlin("audit list --verb login -o json").trim().split("\n").at(-1) ?? "").from;
  };
  const proxy = lastAddress();
  expect(["127.0.0.77", "203.0.113.9"]).not.toContain(proxy);
  dunlin(`cluster set --trusted-proxies ${proxy}`);
  expect(lastAddress()).toBe("127.0.0.77");
});

test("a console says which header the proxy must pass on", async ({ page }) => {
  await logIn(page, "admin", "/vms/web/console", await nginx(8444, "proxy_set_header Host"));
  await expect(page.locator(".console-cover")).toContainText("proxy_set_header Host");
  await logIn(page, "admin", "/vms/web/console", await nginx(8445, "proxy_set_header Upgrade"));
  await expect(page.locator(".console-cover")).toContainText("Upgrade");
});

test("an upload says that the proxy limits its size", async ({ page }) => {
  writeFileSync(`${CLUSTER}/large.raw`, randomBytes(9 << 20));
  const upload = async (origin: string) => {
    await logIn(page, "admin", "/images", origin);
    await button(page, "Upload image").first().click();
    await submit(page, { File: `${CLUSTER}/large.raw` });
  };
  await upload(await nginx(8446, "client_max_body_size"));
  await expect(page.getByText("client_max_body_size")).toBeVisible();
  await upload(await nginx(8447));
  await expect(row(page, "large")).toContainText("raw");
});

// A real nginx in front of the cluster, with the configuration in the manual. Its ports need a network namespace.

import { execFileSync, spawn } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { expect } from "@playwright/test";
import { CLUSTER, json } from "./cluster";

/** The manual's configuration, with the addresses and files of the test. */
function site(port: number, folder: string) {
  const manual = /```nginx\n([^]*?)```/.exec(readFileSync("../docs/reverse-proxy.md", "utf8"))?.[1] ?? "";
  const controllers: { endpoint: string }[] = json("cluster show").status.controllers;
  const servers = controllers.map(({ endpoint }) => `server ${new URL(endpoint).host};\n`).join("");
  // A change to the manual must not send the test to the addresses of its example.
  const local = manual.replace(/( *server [\d.]+:7400;\n)+/, servers);
  expect(local).toContain(servers);
  return local
    .replace("listen 443", `listen 127.0.0.1:${port}`)
    .replace("/etc/nginx/dunlin-ca.pem", `${dirname(process.env.DUNLIN_CONFIG ?? "")}/local-ca.pem`)
    .replaceAll("/etc/nginx/", `${folder}/`);
}

/** Starts nginx, without the directive that begins with `omitted`, and returns its origin. */
export async function nginx(port: number, omitted?: string) {
  const folder = mkdtempSync(`${CLUSTER}/nginx-`);
  const certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=portal -keyout portal.key -out portal.pem";
  execFileSync("openssl", certificate.split(" "), { cwd: folder, stdio: "pipe" });
  const lines = site(port, folder)
    .split("\n")
    .filter((line) => !omitted || !line.trim().startsWith(omitted));
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${name};`);
  const http = ["access_log off;", ...paths, ...lines].join("\n");
  writeFileSync(`${folder}/nginx.conf`, `daemon off; master_process off; pid pid; events {} http { ${http} }`);
  const child = spawn("../target/tools/nginx", ["-p", folder, "-c", "nginx.conf", "-e", "stderr"], {
    stdio: "inherit",
  });
  process.on("exit", () => child.kill());
  await expect.poll(() => existsSync(`${folder}/pid`)).toBe(true);
  return `https://127.0.0.1:${port}`;
}

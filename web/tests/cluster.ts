// The cluster under test, through its command line.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

export const { DUNLIN = "dunlin", GUEST = "", CLUSTER = "" } = process.env;
export const PASSWORD = "planted-password-42";

/** Runs a command whose words have no spaces, and returns its output. */
export function dunlin(command: string, input = "") {
  return execFileSync(DUNLIN, command.split(" "), { input, encoding: "utf8", stdio: "pipe", maxBuffer: 1 << 28 });
}

export const json = (command: string) => JSON.parse(dunlin(`${command} -o json`));

export const endpoint = (index = 0): string =>
  process.env.PROXY_ORIGIN ?? json("cluster show").status.controllers[index].endpoint;

export function addUser(name: string, role: string, project = "") {
  dunlin(`user create ${name}`, `${PASSWORD}\n`);
  dunlin(`binding create ${name} --role ${role} --user ${name}${project && ` --project ${project}`}`);
}

/** Runs `dunlin portal`, and returns its link. */
export async function portal() {
  const child = spawn(DUNLIN, ["portal", "--no-browser"], { stdio: ["ignore", "pipe", "ignore"] });
  process.on("exit", () => child.kill());
  const [link] = await once(createInterface(child.stdout), "line");
  return { link: link as string, stop: () => child.kill() };
}

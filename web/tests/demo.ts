// Fills a cluster of simulated hosts with what a small company might run.

import { spawn } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { expect } from "@playwright/test";
import { addUser, CLUSTER, DUNLIN, dunlin, endpoint, json } from "./cluster";

const APPS = ["web", "db", "api", "cache", "queue", "search", "build", "mail"];

export const apply = (documents: object[]) =>
  dunlin("apply -f -", documents.map((one) => JSON.stringify(one)).join("\n---\n"));

/** Starts agents until the cluster has this many hosts. `dunlin down` stops them with the others. */
export async function addHosts(count: number) {
  const controller = endpoint();
  for (let number = json("host list").items.length + 1; number <= count; number++) {
    const flags = `--name host-${number} --data-dir ${CLUSTER}/host-${number}/data --driver test --controller ${controller}`;
    const env = { ...process.env, DUNLIN_TOKEN: dunlin("token create").trim() };
    spawn(DUNLIN, ["agent", ...flags.split(" ")], { env, stdio: "ignore", detached: true }).unref();
  }
  await expect.poll(() => json("host list --field-selector status.phase=Up").items.length).toBe(count);
  const place = (index: number) => ({
    zone: ["east", "west", "north"][Math.floor(index / 100) % 3],
    rack: `r${Math.floor(index / 20) + 1}`,
  });
  apply(
    Array.from({ length: count }, (_, index) => ({
      kind: "Host",
      metadata: { name: `host-${index + 1}`, labels: { disk: "ssd" } },
      spec: place(index),
    })),
  );
}

export function vm(index: number, power: string) {
  const app = APPS[index % APPS.length];
  const metadata = {
    name: `${app}-${Math.floor(index / APPS.length) + 1}`,
    labels: { app, tier: index % 3 ? "prod" : "test" },
  };
  const size = { cpus: [4, 8, 2, 16, 2][index % 5], mem_mib: 1024 * [8, 16, 4, 2][index % 4] };
  const trace = [0, 1, 2, 3].map((step) => ({
    for_s: 20,
    cpu_percent: size.cpus * (5 + ((index * 37) % 45) + step * 4),
  }));
  return {
    kind: "Vm",
    metadata,
    spec: { ...size, power, driver: "test", project: index % 3 ? "shop" : "default", sim: { trace } },
  };
}

export async function fillCluster(hosts: number) {
  await addHosts(hosts);
  mkdirSync(`${CLUSTER}/nas`);
  writeFileSync(`${CLUSTER}/disk.raw`, Buffer.alloc(8 << 20, 1));
  dunlin(`pool create nas --path ${CLUSTER}/nas`);
  apply([
    {
      kind: "Project",
      metadata: { name: "shop" },
      spec: { description: "The web shop", quota: { vms: hosts * 6, mem_mib: hosts * 65_536 } },
    },
  ]);
  addUser("admin", "admin");
  addUser("shop-dev", "operator", "shop");
  for (const image of ["debian-13", "installer.iso"]) dunlin(`image import ${image} ${CLUSTER}/disk.raw`);
  apply(Array.from({ length: hosts * 5 }, (_, index) => vm(index, index % 7 === 6 ? "stopped" : "running")));
  for (const command of [
    "vm create gateway --driver test --cpus 2 --mem-mib 2048 --disk image=debian-13,pool=nas --nic user --label app=edge --sim-cpu-percent 60 --start --wait",
    "vm create analytics --driver test --mem-mib 262144 --start",
    "snapshot create gateway before-upgrade --wait",
    "vm migrate gateway --wait",
    "pool set nas --trust-locks on --backup-vms app=edge",
    "vm set gateway --ha",
    "host cordon host-3",
    "volume create archive --pool nas --size 2048",
    "template create bare --vm gateway --without-disk vda",
    "api-token create deploy --user shop-dev",
  ]) {
    dunlin(command);
  }
}

// Prints the figures of the portal for docs/PERFORMANCE.md. It asserts nothing about times.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { expect, type APIRequestContext, type Page } from "@playwright/test";
import { logIn, settled, test } from "./browser";
import { addUser, CLUSTER, endpoint, PASSWORD } from "./cluster";
import { vm } from "./demo";

const VMS = 50_000;
const CHANGES_PER_S = 500;
const PAGES = 100;
const MINUTES = Number(process.env.MINUTES ?? 2);

const median = (values: number[]) => Math.round(values.toSorted((a, b) => a - b)[values.length >> 1] ?? 0);

/** CPU time of the controller so far, ms. */
function controllerCpuMs() {
  const [pid] = execFileSync("pgrep", ["-f", `${CLUSTER}/controller-1/data`], { encoding: "utf8" }).split("\n");
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(" ");
  return (Number(fields[13]) + Number(fields[14])) * 10;
}

async function controllerPercent(seconds: number) {
  const before = controllerCpuMs();
  await sleep(seconds * 1000);
  return ((controllerCpuMs() - before) / seconds / 10).toFixed(1);
}

const stopped = (index: number) => ({ ...vm(index, "stopped"), spec: { mem_mib: 512, driver: "test" } });

test.beforeAll(() => addUser("admin", "admin"));

test("first load", async ({ page }) => {
  await logIn(page, "admin");
  const session = await page.context().newCDPSession(page);
  await session.send("Network.enable");
  const times: number[] = [];
  for (let round = 0; round < 5; round++) {
    await session.send("Network.clearBrowserCache");
    await page.reload({ waitUntil: "commit" });
    times.push(
      await page
        .waitForFunction(() => document.querySelector(".meter") && performance.now())
        .then((time) => time.jsonValue() as Promise<number>),
    );
  }
  await page.evaluate(() => document.fonts.ready);
  const files = await page.evaluate(() =>
    (performance.getEntries() as PerformanceResourceTiming[])
      .filter(({ name }) => !name.includes("/v1/"))
      .map(({ encodedBodySize = 0 }) => encodedBodySize),
  );
  console.log(
    `first load: ${Math.round(files.reduce((a, b) => a + b) / 1024)} KiB, the overview after ${median(times)} ms`,
  );
});

test("open pages on a quiet cluster", async ({ page }) => {
  const origin = endpoint();
  await page.request.post(`${origin}/v1/login`, { data: { user: "admin", password: PASSWORD, cookie: true } });
  await page.request.post(`${origin}/v1/vm-batches`, {
    data: {
      items: Array.from({ length: 100 }, (_, index) => ({
        ...stopped(VMS + index),
        spec: { mem_mib: 512, driver: "test", power: "running" },
      })),
    },
  });
  await sleep(10_000);
  const without = await controllerPercent(20);
  for (let index = 0; index < PAGES; index++) {
    const tab = await page.context().newPage();
    await tab.setViewportSize({ width: 730, height: 200 });
    await tab.goto(origin + (index % 2 ? "/vms" : "/"));
    await tab.locator("tbody, .meter").first().waitFor();
  }
  console.log(`controller: ${without}% of a core without pages, ${await controllerPercent(60)}% with ${PAGES}`);
});

/** Changes the labels of VMs until `until`. Returns the changes a second that it reached. */
async function churn(request: APIRequestContext, origin: string, until: number) {
  const began = Date.now();
  let changes = 0;
  while (Date.now() < until) {
    const items = Array.from({ length: 50 }, (_, at) => stopped(((changes + at) * 7) % VMS)).map(
      ({ kind, metadata: { name } }) => ({ kind, metadata: { name, labels: { round: `r${changes}` } } }),
    );
    expect((await request.post(`${origin}/v1/apply`, { data: { items } })).ok()).toBe(true);
    changes += items.length;
    await sleep(Math.max(0, began + (1000 * changes) / CHANGES_PER_S - Date.now()));
  }
  return Math.round((1000 * changes) / (Date.now() - began));
}

/** The time from the input to the frame that has its results, measured in the page. */
async function search(page: Page, app: string) {
  await page.evaluate((prefix) => {
    addEventListener(
      "input",
      ({ timeStamp }) => {
        const check = () =>
          document.querySelector("tbody a")?.textContent?.startsWith(prefix)
            ? Object.assign(window, { took: performance.now() - timeStamp })
            : requestAnimationFrame(check);
        check();
      },
      { once: true, capture: true },
    );
    Object.assign(window, { took: undefined });
  }, app);
  await page.locator("[type=search]").fill(app);
  await sleep(2_000);
  return page.evaluate<number>("took ?? Infinity");
}

test("a large and busy cluster", async ({ page }) => {
  test.setTimeout(0);
  const origin = endpoint();
  await logIn(page, "admin", "/vms");
  for (let first = 0; first < VMS; first += 100) {
    const items = Array.from({ length: 100 }, (_, at) => stopped(first + at));
    expect((await page.request.post(`${origin}/v1/vm-batches`, { data: { items } })).ok()).toBe(true);
  }
  await settled(page);
  await page.evaluate(`window.frames50 = [];
    new PerformanceObserver((list) => frames50.push(...list.getEntries().map((frame) => frame.duration))).observe({ type: "long-animation-frame" })`);
  const longFrames = async () => {
    const all = await page.evaluate<number[]>("frames50.splice(0)");
    return `${all.length} frames over 50 ms, median ${median(all)} ms, worst ${Math.round(Math.max(0, ...all))} ms`;
  };
  const session = await page.context().newCDPSession(page);
  const heapMib = async () => {
    await session.send("HeapProfiler.collectGarbage");
    const { usedSize, embedderHeapUsedSize = 0 } = await session.send("Runtime.getHeapUsage");
    return ((usedSize + embedderHeapUsedSize) / 2 ** 20).toFixed(1);
  };
  const rate = churn(page.request, origin, Date.now() + 45_000 + MINUTES * 60_000);
  const times = [];
  for (let round = 0; round < 20; round++)
    times.push(await search(page, ["db", "web", "mail", "cache"][round % 4] ?? ""));
  console.log(`search: median ${median(times)} ms, worst ${Math.round(Math.max(...times))} ms; ${await longFrames()}`);
  const heap = await heapMib();
  await longFrames();
  console.log(
    `watching ${await rate} changes a second for ${MINUTES} min: ${await longFrames()}; heap from ${heap} to ${await heapMib()} MiB`,
  );
});

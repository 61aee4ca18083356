// The tests outside tests/unit need a running cluster: tests/e2e/portal.rs and tests/portal start one, and run a file of them.

import { defineConfig } from "@playwright/test";

export default defineConfig({
  testDir: "tests",
  outputDir: `../target/portal/results-${process.env.CLUSTER?.replace(/\W/g, "")}`,
  workers: 1,
  maxFailures: 1,
  reporter: "list",
  // Guests boot without KVM, beside other tests.
  timeout: 400_000,
  expect: { timeout: Number(process.env.PATIENCE_MS ?? 90_000) },
  use: {
    actionTimeout: Number(process.env.PATIENCE_MS ?? 90_000),
    viewport: { width: 1360, height: 860 },
    // Browsers do not know the authority of a test cluster.
    ignoreHTTPSErrors: true,
    contextOptions: { reducedMotion: "reduce" },
    screenshot: "only-on-failure",
    launchOptions: { executablePath: "/usr/bin/chromium", args: ["--disable-gpu"] },
  },
});

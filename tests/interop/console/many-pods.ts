// Lists 5,000 Pods, and checks that the page stays responsive while they change. Starts no node.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { runAsUser } from "./signed-in.ts";
import { IMAGE, applyObjects, button, createCluster, downloadKubeconfig, openTab, row, waitForText } from "./steps.ts";

const PODS = 5000;
const BATCH_PODS = 500;
/** The most CPU time that the page may use between two chances to handle input. */
const MAX_TASK_MS = 500;

interface Trace {
  /** `tdur` is the thread's CPU time in microseconds, which does not depend on the machine's load. */
  traceEvents: { name: string; tdur?: number }[];
}

function gatedPod(index: number) {
  const spec = { schedulingGates: [{ name: "example.test/hold" }], containers: [{ name: "app", image: IMAGE }] };
  return { apiVersion: "v1", kind: "Pod", metadata: { name: `pod-${String(index).padStart(4, "0")}` }, spec };
}

async function assertResponsive(page: Page, description: string, steps: () => Promise<void>) {
  const browser = page.context().browser() ?? assert.fail("the page has no browser");
  await browser.startTracing(page, { categories: ["disabled-by-default-devtools.timeline"] });
  await steps();
  const { traceEvents } = JSON.parse((await browser.stopTracing()).toString()) as Trace;
  const tasks = traceEvents.filter(({ name }) => name === "RunTask");
  const longestMs = tasks.reduce((longest, { tdur = 0 }) => Math.max(longest, tdur / 1000), 0);
  console.error(`${description}: the longest task took ${longestMs.toFixed(0)} ms`);
  assert(longestMs > 0 && longestMs < MAX_TASK_MS, `${description}: the longest task took ${longestMs} ms`);
}

await runAsUser(async (page) => {
  await createCluster(page, "dev");
  const kubectl = await downloadKubeconfig(page);
  const createBatch = (start: number) =>
    applyObjects(
      kubectl,
      Array.from({ length: BATCH_PODS }, (_, index) => gatedPod(start + index)),
      "create",
    );
  await openTab(page, "Access");
  for (let start = 0; start < PODS - BATCH_PODS; start += BATCH_PODS) await createBatch(start);

  await assertResponsive(page, "watching", async () => {
    await openTab(page, "Workloads");
    await waitForText(page, "1 to 100 of 4,500");
    await createBatch(PODS - BATCH_PODS);
    await waitForText(page, "1 to 100 of 5,000");
  });
  await assertResponsive(page, "listing", async () => {
    await openTab(page, "Overview");
    await waitForText(page.getByRole("group", { name: "Pending Pods" }), "5000");
    await openTab(page, "Workloads");
    await button(page, "Next").click();
    await row(page, "pod-0100").waitFor();
    await page.getByRole("searchbox").pressSequentially("4999");
    await row(page, "pod-4999").waitFor();
    await openTab(page, "Logs");
    await waitForText(page, "The container has not started");
  });
});

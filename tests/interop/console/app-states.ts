// Opens an app after a crash and a failed release, while its cluster sleeps, after the wake, and while it is stopped.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { REFUSALS, call, deploySite, openApp, setVariable, waitForRelease, waitForSite } from "./app-steps.ts";
import { runAsUser } from "./signed-in.ts";
import {
  button,
  card,
  checkPage,
  deployChange,
  downloadKubeconfig,
  heading,
  link,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

const APP_PAGE = "/#/apps/busybox/busybox";

async function crash(page: Page) {
  await link(page, "Cluster").click();
  const kubectl = await downloadKubeconfig(page);
  await kubectl("exec", "deployment/busybox", "--", "touch", "/crash");
  await page.goto(APP_PAGE);
  await waitForText(card(page, "Last crash"), /exited with code 7.*1 restart/);
  await waitForText(card(page, "Last crash").getByRole("log"), "last words");
  await waitForText(page, "1/1 ready");
  await checkPage(page, "crash");
}

async function failRelease(page: Page) {
  await setVariable(page, "WAIT", "fail");
  await deployChange(page);
  await row(page, /^2\D/, "Failed").waitFor();
  await waitForRelease(page, 1);
  await setVariable(page, "A", "awake");
  await deployChange(page);
  await waitForRelease(page, 3);
  await page.getByText("Log of release 2").click();
  await waitForText(card(page, "Releases"), "waiting with fail");
  await waitForText(card(page, "Rollout"), "the URL has answered");
  await checkPage(page, "failed-release");
}

async function sleepAndWake(page: Page, url: URL) {
  await call(page, "sleepCluster", { name: "busybox" });
  await waitForText(page, "The cluster sleeps.");
  await page.goto("/#/deploy/busybox/busybox");
  await waitForText(card(page, "Rollout"), "Release 3 has worked, and the cluster is asleep.");
  await page.getByText("Sleeping", { exact: true }).waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /Deploying|In progress/);
  await checkPage(page, "asleep");

  await waitForSite(url, "A=awake B= TOKEN=");
  await page.goto(APP_PAGE);
  await waitForText(card(page, "Log").getByRole("log"), /started awake[^]*started awake/);
}

async function stop(page: Page) {
  await link(page, "Clusters").click();
  await button(page, "Stop busybox").click();
  await submitDialog(page, "Stop cluster");
  await page.goto(APP_PAGE);
  await heading(page, "busybox in busybox").waitFor();
  await heading(page, "The cluster is stopped").waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /failed|Try again/);
  await checkPage(page, "stopped");
  await button(page, "Start busybox").click();
  await waitForRelease(page, 3);
}

await runAsUser(
  async (page) => {
    const url = await deploySite(page, { Variables: "A=first" });
    await openApp(page, 1);
    await crash(page);
    await failRelease(page);
    await sleepAndWake(page, url);
    await stop(page);
  },
  [...REFUSALS, /status of 429/],
);

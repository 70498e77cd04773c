// Edits an app's variables, secrets and container, also while a release is pending, and deploys its image again.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { REFUSALS, deploySite, fillForm, openApp, setVariable, waitForRelease, waitForSite } from "./app-steps.ts";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  assertFitsScreen,
  button,
  card,
  checkPage,
  deployChange,
  field,
  link,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

async function keepSecret(page: Page) {
  await button(page, "Change TOKEN").click();
  await submitDialog(page, "Add to changes");
  assert.equal(await card(page, "Changes to deploy").count(), 0);

  await setVariable(page, "TOKEN", "visible");
  await waitForText(page.getByRole("dialog"), "TOKEN is a secret. All members can read a variable.");
  await button(page, "Add to changes").click();
  await waitForText(page.getByRole("alert"), "TOKEN is a secret");
  await checkPage(page, "question");
  await button(page, "Cancel").click();
}

async function editWhilePending(page: Page, url: URL) {
  await setVariable(page, "A", "2");
  await submitDialog(page, "Add to changes");
  await button(page, "Change TOKEN").click();
  await field(page, "Value").fill("second");
  await submitDialog(page, "Add to changes");
  await setVariable(page, "WAIT", "yes");
  await submitDialog(page, "Add to changes");
  await checkPage(page, "changes");
  await page.setViewportSize({ width: 375, height: 800 });
  await assertFitsScreen(page, "changes");
  await page.setViewportSize({ width: 1280, height: 800 });
  await link(page, "Clusters").click();
  await link(page, "App busybox in busybox").click();
  await button(page, "Deploy 3 changes").click();
  await row(page, /^2\D/, "Pending", "secret TOKEN", "variable A").waitFor();

  await setVariable(page, "B", "3");
  await submitDialog(page, "Add to changes");
  await button(page, "Remove WAIT").click();
  await deployChange(page);
  await waitForRelease(page, 3);
  await row(page, /^2\D/, "Replaced").waitFor();
  await waitForSite(url, "A=2 B=3 TOKEN=second");
}

async function clearSettings(page: Page, url: URL) {
  for (const text of ["sh -c 'echo", "at most 48 MiB", "0.05 reserved", "/index.html"]) {
    await waitForText(card(page, "Container"), text);
  }
  await link(page, "All settings").click();
  assert.equal(await field(page, "Memory").inputValue(), "48Mi");
  await checkPage(page, "form");
  await fillForm(page, { Memory: "", CPUs: "", "Health path": "" });
  await button(page, "Deploy").click();
  await openApp(page, 4);
  for (const text of ["no limit", "0.1 reserved", "An open port"]) await waitForText(card(page, "Container"), text);
  // The secret of the pending release has reached the Secret from which later releases start.
  await waitForSite(url, "A=2 B=3 TOKEN=second");
}

async function deployWorker(page: Page, url: URL) {
  await page.goto("/#/deploy");
  await fillForm(page, { Image: IMAGE, Command: "sleep 3600" });
  await field(page, "URL").selectOption("No URL");
  await button(page, "Deploy").click();
  await waitForText(page.getByRole("alert"), "The app busybox exists. For a second app");
  assert.doesNotMatch(await page.getByRole("alert").innerText(), /--name/);
  await fillForm(page, { "App name": "worker", Cluster: "busybox" });
  await button(page, "Deploy").click();
  await openApp(page, 1);
  await waitForSite(url, "A=2 B=3 TOKEN=second");

  await link(page, "All settings").click();
  await fillForm(page, { Command: "" });
  await button(page, "Deploy").click();
  await link(page, "Open the app").click();
  await waitForText(card(page, "Container"), "That of the image");
}

await runAsUser(async (page) => {
  const container = { Memory: "48", CPUs: "0.05", "Health path": "/index.html" };
  const url = await deploySite(page, { Variables: "A=1", "Secret variables": "TOKEN=first", ...container });
  await openApp(page, 1);
  await keepSecret(page);
  await editWhilePending(page, url);
  await clearSettings(page, url);
  await deployWorker(page, url);
}, REFUSALS);

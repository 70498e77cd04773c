// Enters volumes as lists, expands one within the account's limit and beyond it, and deletes their app twice.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { REFUSALS, fillForm, listObjects, openApp } from "./app-steps.ts";
import { until } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import { IMAGE, button, card, checkPage, deployChange, field, row, submitDialog, waitForText } from "./steps.ts";

async function deployWorker(page: Page, volumes: string) {
  await page.goto("/#/deploy");
  await fillForm(page, { Image: IMAGE, "App name": "db", Volumes: volumes });
  await field(page, "URL").selectOption("No URL");
  await button(page, "Deploy").click();
}

async function expand(page: Page) {
  await button(page, "Expand /data").click();
  await field(page, "New size").fill("99999999999Gi");
  await button(page, "Add to changes").click();
  await waitForText(page.getByRole("alert"), "the size must be less than 2048Ti");
  await field(page, "New size").fill("64Mi");
  await deployChange(page);
  await waitForText(page, "The volume /data is being expanded to 64Mi.");
  assert.equal(await page.getByText("unchanged").count(), 0);
  await row(page, "/data", "64 MiB").waitFor();

  await button(page, "Expand /logs").click();
  await field(page, "New size").fill("50Gi");
  await submitDialog(page, "Add to changes");
  await button(page, "Deploy 1 change").click();
  const refusal = card(page, "Changes to deploy").getByRole("alert");
  await waitForText(refusal, /to 50Gi: .* would exceed the account's volume limit/);
  assert.doesNotMatch(await refusal.innerText(), /`/);
  await checkPage(page, "refused");
  await button(page, "Discard").click();
}

const listClaims = (page: Page) => listObjects(page, "db/api/v1/persistentvolumeclaims");

await runAsUser(
  async (page) => {
    await deployWorker(page, "/data 32Mi, /logs");
    await openApp(page, 1);
    await row(page, "/data", "32 MiB").waitFor();
    await row(page, "/logs", "1 GiB, grows").waitFor();
    await expand(page);
    await row(page, "/logs", "1 GiB, grows").waitFor();
    assert.doesNotMatch(JSON.stringify(await listClaims(page)), /"storage":"(50Gi|51200Mi)"/);

    const dialog = page.getByRole("dialog");
    await button(page, "Delete db").click();
    await waitForText(dialog, /These volumes stay, and still count against your storage limit: .*[/]data, 64 MiB.*[/]logs/);
    await checkPage(page, "delete");
    await submitDialog(page, "Delete app");

    await deployWorker(page, "");
    await waitForText(card(page, "Rollout"), "The new app gets the data in /data, /logs");
    await openApp(page, 1);
    await button(page, "Delete db").click();
    await field(page, "Also delete its volumes with their data").check();
    await waitForText(dialog, /These volumes are deleted with their data: .*[/]data.*[/]logs/);
    await submitDialog(page, "Delete app");
    await until("the deletion of the claims", async () => (await listClaims(page)).length === 0);
  },
  [...REFUSALS, /status of 404/],
);

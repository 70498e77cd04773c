// Every page works for the operator account, which has no limits, no handle and no market.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { runAsOperator } from "./signed-in.ts";
import {
  assertRevoked,
  button,
  checkPage,
  createCluster,
  downloadKubeconfig,
  field,
  heading,
  link,
  openTab,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

async function checkText(page: Page, name: string) {
  await checkPage(page, name);
  assert.doesNotMatch(await page.locator("body").innerText(), /NaN|undefined|Loading failed|did:local/, name);
}

await runAsOperator(async (page) => {
  await createCluster(page, "dev");
  assert.equal(page.url(), new URL("/?account=did:local:operator#/clusters/dev/overview", page.url()).href);
  await button(page, "Download kubeconfig").click();
  await field(page, "Expires").selectOption("In 7 days");
  await submitDialog(page, "Download");
  await row(page, "operator", "Active").waitFor();
  const kubectl = await downloadKubeconfig(page);
  for (const tab of ["Overview", "Secrets", "Access", "Settings"]) {
    await openTab(page, tab);
    await checkText(page, tab);
  }
  for (const section of ["Images", "Members", "Tokens", "Operator", "Clusters"]) {
    await link(page, section).click();
    await heading(page, section).and(page.locator("h1")).waitFor();
    await checkText(page, section);
  }

  await button(page, /^Account/).click();
  await button(page, "Sign out everywhere").click();
  await waitForText(page.getByRole("dialog"), "your workloads keep running");
  await submitDialog(page, "Sign out everywhere");
  await waitForText(page, "You have signed out");
  await assertRevoked(kubectl);
});

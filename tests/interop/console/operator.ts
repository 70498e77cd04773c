// Manages a registry token, and then another account as the server's operator.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, runScenario } from "./harness.ts";
import {
  assertFitsScreen,
  button,
  card,
  checkPage,
  field,
  heading,
  link,
  openTab,
  row,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

const TENANT = "tenant.test";

async function manageToken(page: Page) {
  await link(page, "Images").click();
  await heading(page, "No images yet").waitFor();
  await button(page, "New token").click();
  await field(page, "Name").fill("laptop");
  await submitDialog(page, "Create token");
  const token = await card(page, "Copy the token laptop").locator("code").innerText();
  const headers = { authorization: `Basic ${Buffer.from(`user:${token}`).toString("base64")}` };
  const registryStatus = async () => (await fetch(`${input.origin}/v2/`, { headers })).status;
  assert.equal(await registryStatus(), 200);
  await checkPage(page, "images");
  await button(page, "Revoke laptop").click();
  await submitDialog(page, "Revoke");
  await waitForText(page, "No tokens.");
  assert.equal(await registryStatus(), 401);
}

async function changeLimit(page: Page, tenant: Page) {
  await link(page, "Operator").click();
  await page.getByRole("searchbox").fill("tenant");
  await waitForText(page, /^1 account$/);
  await checkPage(page, "accounts");
  await link(page, TENANT).click();
  const tenantLimit = tenant.getByRole("group", { name: "Nodes" });
  for (const [text, limit] of [
    ["3", "of 3"],
    ["", "of 10"],
  ]) {
    await field(page, "Nodes").fill(text);
    await button(page, "Save limits").click();
    await button(page, "Discard").waitFor({ state: "detached" });
    await waitForText(tenantLimit, limit);
  }
  await checkPage(page, "account");
}

async function suspendAndResume(page: Page, tenant: Page) {
  await button(page, "Suspend").click();
  await waitForText(page.getByRole("dialog"), "Its members, invitations and tokens are kept");
  await page.getByLabel("Reason").fill("unpaid bills");
  await submitDialog(page, "Suspend");
  await heading(tenant, "Sign in").waitFor();
  await waitForText(tenant, "This account is suspended: unpaid bills");
  await button(page, "Resume").click();
  await submitDialog(page, "Resume");
  await waitForText(page, /^Active$/);
}

await runScenario(async (page) => {
  const browser = page.context().browser() ?? assert.fail("the page has no browser");
  const tenant = await browser.newPage({ baseURL: input.origin });
  await tenant.goto("/#/operator/accounts");
  await signIn(tenant, TENANT, TENANT);
  await heading(tenant, "Page not found").waitFor();
  assert.equal(await link(tenant, "Operator").count(), 0);
  await link(tenant, "Clusters").click();

  await signIn(page);
  await manageToken(page);
  await changeLimit(page, tenant);
  await suspendAndResume(page, tenant);
  await openTab(page, "Doctor");
  await row(page, "backups", "Warning", "--backup-to").waitFor();
  await checkPage(page, "doctor");

  await page.setViewportSize({ width: 360, height: 740 });
  await page.emulateMedia({ colorScheme: "dark" });
  await assertFitsScreen(page, "doctor");
  await openTab(page, "Accounts");
  await assertFitsScreen(page, "accounts");
  await link(page, "Images").click();
  await heading(page, "Tokens").waitFor();
  await assertFitsScreen(page, "images");
});

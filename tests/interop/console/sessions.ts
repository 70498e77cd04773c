// Covers failed sign-ins, command-line login, cross-site requests, an ended session and both ways to sign out.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { Page } from "playwright-core";
import { input, runScenario, screenshot } from "./harness.ts";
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
  signIn,
  submitDialog,
  submitHandle,
  waitForText,
} from "./steps.ts";

const GATEWAY_METHODS = `${input.origin}/xrpc/computer.socialweb.gateway`;

async function callAsCli(method: string, body: object): Promise<Record<string, string>> {
  const headers = { "content-type": "application/json", connection: "close" };
  const response = await fetch(`${GATEWAY_METHODS}.${method}`, { method: "POST", headers, body: JSON.stringify(body) });
  return (await response.json()) as Record<string, string>;
}

async function sessionStatus(token: string): Promise<number> {
  const headers = { authorization: `Bearer ${token}`, connection: "close" };
  return (await fetch(`${GATEWAY_METHODS}.getSession`, { headers })).status;
}

async function failToSignIn(page: Page) {
  await submitHandle(page, "unknown.test");
  await waitForText(page.getByRole("alert"), "unknown.test");
  await screenshot(page, "unknown-handle");
  await submitHandle(page, input.handle);
  await button(page, "Cancel").click();
  await waitForText(page.getByRole("alert"), "cancelled");
}

/** Starts signed out, and returns the token of the command-line session. */
async function approveDeviceLogin(page: Page): Promise<string> {
  const { verificationUrl, userCode, deviceCode } = await callAsCli("startDeviceLogin", { handle: input.handle });
  await page.goto(verificationUrl);
  await signIn(page);
  await waitForText(page, userCode);
  await checkPage(page, "device");
  assert.equal((await callAsCli("pollDeviceLogin", { deviceCode })).status, "pending");
  await button(page, "Approve").click();
  await heading(page, "Login approved").waitFor();
  return (await callAsCli("pollDeviceLogin", { deviceCode })).token;
}

async function declineDeviceLogin(page: Page) {
  const { userCode, deviceCode } = await callAsCli("startDeviceLogin", { handle: input.handle });
  await page.goto("/device");
  await field(page, "Code").fill(userCode.toLowerCase());
  await button(page, "Continue").click();
  await button(page, "Decline").click();
  await heading(page, "Login declined").waitFor();
  assert.equal((await callAsCli("pollDeviceLogin", { deviceCode })).error, "LoginDeclined");
}

async function postFromOtherOrigins(page: Page) {
  const target = `${input.origin}/xrpc/com.publicdomainrelay.temp.cluster.deleteCluster`;
  // With text/plain encoding, this form's body is valid JSON.
  const form = `<link rel="icon" href="data:,"><form method="post" enctype="text/plain" action="${target}">
    <button name='{"name":"dev","padding":"' value='"}'>Send</button></form>`;
  const server = createServer((_, response) => response.setHeader("content-type", "text/html").end(form));
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const other = await page.context().newPage();
  // Another port of 127.0.0.1 counts as the same site, so only the Origin check stops that request.
  for (const [host, sendsCookie] of [
    ["localhost", false],
    ["127.0.0.1", true],
  ] as const) {
    await other.goto(`http://${host}:${(server.address() as AddressInfo).port}/`);
    const [response] = await Promise.all([other.waitForResponse(target), button(other, "Send").click()]);
    assert.equal(response.status(), 403);
    assert.equal(/socialweb-session/.test((await response.request().headerValue("cookie")) ?? ""), sendsCookie);
    await waitForText(other, "browser requests must come from");
  }
  await other.close();
  server.close();
}

async function resumeEndedSession(page: Page) {
  await openTab(page, "Apply");
  await field(page, "Manifest").fill("# unfinished");
  await page.context().clearCookies();
  await waitForText(page, "Your session has ended");
  await screenshot(page, "ended");
  await signIn(page);
  assert.equal(await field(page, "Manifest").inputValue(), "# unfinished");
}

async function signOut(page: Page, label: string) {
  await button(page, /^Account/).click();
  await button(page, label).click();
  await submitDialog(page, label);
  await waitForText(page, "You have signed out");
}

const EXPECTED_ERRORS = [
  /status of 400.*oauth\/login/,
  /status of 403.*deleteCluster/,
  // A poll can coincide with signing out everywhere.
  /status of 403.*(getSession|listClusterDetails|listClusterHealth|listImages)/,
];

await runScenario(async (page) => {
  await failToSignIn(page);
  const cliToken = await approveDeviceLogin(page);
  await declineDeviceLogin(page);
  await link(page, "View your clusters").click();
  await createCluster(page, "dev");
  const firstSessionKubectl = await downloadKubeconfig(page);
  await postFromOtherOrigins(page);
  await resumeEndedSession(page);

  const secondSessionKubectl = await downloadKubeconfig(page);
  await secondSessionKubectl("get", "pods");
  await signOut(page, "Sign out");
  await assertRevoked(secondSessionKubectl);
  await firstSessionKubectl("get", "pods");
  assert.equal(await sessionStatus(cliToken), 200);

  await signIn(page);
  await signOut(page, "Sign out everywhere");
  await assertRevoked(firstSessionKubectl);
  assert.equal(await sessionStatus(cliToken), 401);
}, EXPECTED_ERRORS);

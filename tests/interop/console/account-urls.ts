// The owner and a member each have a cluster named shop. Every URL opens the account that it names, and writes to it.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, openOtherBrowser } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import { button, checkPage, field, heading, link, openTab, row, signIn, submitDialog, waitForText } from "./steps.ts";

/** `invitation` gives the role edit in shop, and continues to `/#/clusters/shop/apply`. */
const { owner, ownerDid, memberDid, invitation } = input as typeof input &
  Record<"owner" | "ownerDid" | "memberDid" | "invitation", string>;

const NO_ACCESS = "You have no access to this account";
const applyUrl = (did: string) => `${input.origin}/?account=${did}#/clusters/shop/apply`;

async function applyConfigMap(page: Page, name: string) {
  await page.bringToFront();
  await field(page, "Manifest").fill(`{apiVersion: v1, kind: ConfigMap, metadata: {name: ${name}}}`);
  await button(page, "Apply").click();
  await row(page, name, "created").waitFor();
}

async function assertLinksName(page: Page, did: string) {
  const links = await page.locator("a").evaluateAll((all) => all.map((one) => (one as HTMLAnchorElement).href));
  assert(links.length > 10);
  assert.deepEqual(new Set(links.map((href) => new URL(href).searchParams.get("account"))), new Set([did]));
}

async function useTwoAccounts(page: Page) {
  await link(page, "shop").click();
  await openTab(page, "Apply");
  assert.equal(page.url(), applyUrl(memberDid));
  await assertLinksName(page, memberDid);

  const team = await page.context().newPage();
  await team.goto(invitation);
  await button(team, "Accept").click();
  await waitForText(team, "Your role: edit in shop");
  assert.equal(team.url(), applyUrl(ownerDid));
  await assertLinksName(team, ownerDid);

  const copy = await page.context().newPage();
  await copy.goto(team.url());
  await team.close();
  await applyConfigMap(copy, "team-new-tab");
  await applyConfigMap(page, "own-first-tab");
  await copy.reload();
  await applyConfigMap(copy, "team-reloaded");
  await copy.close();
}

async function signInAgain(page: Page) {
  await page.context().clearCookies();
  await page.goto(applyUrl(ownerDid));
  await signIn(page);
  assert.equal(page.url(), applyUrl(ownerDid));
  await applyConfigMap(page, "team-signed-in");
}

/** The owner is no member of the member's account, and must not get their own cluster of that name. */
async function removeMember(page: Page) {
  const ownersPage = await openOtherBrowser(page);
  await ownersPage.goto(applyUrl(memberDid));
  await signIn(ownersPage, owner, owner);
  await heading(ownersPage, NO_ACCESS).waitFor();
  await link(ownersPage, "Open your own account").click();
  await link(ownersPage, "shop").waitFor();
  await link(ownersPage, "Members").click();
  await button(ownersPage, `Remove ${input.handle}`).click();
  await submitDialog(ownersPage, "Remove");

  await heading(page, NO_ACCESS).waitFor();
  await waitForText(page, "your role has been removed");
  assert.equal(page.url(), applyUrl(ownerDid));
  await checkPage(page, "removed");
  return ownersPage;
}

/** A tab learns of another user's sign-in only with its next poll. */
async function writeAfterOtherSignIn(page: Page, ownersPage: Page) {
  await page.goto(applyUrl(memberDid));
  await field(page, "Manifest").fill("{apiVersion: v1, kind: ConfigMap, metadata: {name: misdirected}}");
  await page.route(/[.](getSession|listMemberships|listClusterDetails)/, (route) => route.abort());
  await page.context().addCookies(await ownersPage.context().cookies());
  const sessionKey = await ownersPage.evaluate(() => localStorage.getItem("sessionKey") ?? "");
  await page.evaluate((key) => localStorage.setItem("sessionKey", key), sessionKey);
  await button(page, "Apply").click();
  await waitForText(page.getByRole("alert"), `You are not a member of ${memberDid}`);
}

await runAsUser(
  async (page) => {
    await useTwoAccounts(page);
    await signInAgain(page);
    await writeAfterOtherSignIn(page, await removeMember(page));
  },
  [/status of 403/, /ERR_FAILED/],
);

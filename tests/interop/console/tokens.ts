// An owner sees the tokens with their authors, creates and revokes one, removes a member, adopts the token of another,
// and at last revokes all access.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  MARKUP,
  assertFitsScreen,
  assertMarkupIsText,
  button,
  card,
  checkPage,
  field,
  link,
  row,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

/** An administrator, who has created the rule `github`, the share link `reviewer` and an invitation. */
const { member } = input as typeof input & { member: string };
/** An administrator, who has created the token `nightly`. */
const { colleague } = input as typeof input & { colleague: string };

async function statusWith(token: string): Promise<number> {
  const url = `${input.origin}/xrpc/computer.socialweb.gateway.listClusterDetails`;
  return (await fetch(url, { headers: { authorization: `Bearer ${token}` } })).status;
}

async function createAndRevoke(page: Page) {
  await button(page, "New token").click();
  await field(page, "Name").fill(MARKUP);
  await field(page, "Create and use test clusters").check();
  await field(page, "Clusters").fill("ci-*");
  await checkPage(page, "new-token");
  await submitDialog(page, "Create token");
  const token = await page.getByText(/^swt_/).innerText();
  assert.equal(await statusWith(token), 200);
  await row(page, input.handle, "test", "ci-*", "Secret").waitFor();
  await assertMarkupIsText(card(page, "Tokens and rules of pipelines"));
  await checkPage(page, "tokens");

  await button(page, `Revoke ${MARKUP}`).click();
  await submitDialog(page, "Revoke");
  assert.equal(await statusWith(token), 401);
}

async function removeMember(page: Page) {
  await link(page, "Members").click();
  await button(page, `Remove ${member}`).click();
  await submitDialog(page, "Remove");
  for (const text of ["github", "reviewer", "Invitation"]) await waitForText(card(page, "Revoked"), text);
}

async function adoptToken(page: Page) {
  await button(page, `Remove ${colleague}`).click();
  await field(page, "Keep what they created, and make it mine").check();
  await submitDialog(page, "Remove");
  await waitForText(card(page, "Adopted"), "nightly");
  await link(page, "Tokens").click();
  await row(page, "nightly", input.handle).waitFor();
}

async function revokeAllAccess(page: Page) {
  await button(page, /^Account/).click();
  await button(page, "Sign out everywhere").click();
  await page.getByLabel(/^A session was stolen/).check();
  await checkPage(page, "revoke-all");
  await submitDialog(page, "Sign out everywhere");
  await waitForText(page, "You have signed out");
  await signIn(page);
  await link(page, "Tokens").click();
  await waitForText(page, "No tokens.");
}

// A poll can coincide with signing out everywhere.
const EXPECTED_ERRORS = [/status of 403.*(getSession|list[A-Z]\w+)/];

await runAsUser(async (page) => {
  await link(page, "Tokens").click();
  await row(page, "github", member, "deploy", "pr-*", "repository_id=7").waitFor();
  await createAndRevoke(page);
  await page.setViewportSize({ width: 375, height: 800 });
  await assertFitsScreen(page, "tokens");
  await removeMember(page);
  await adoptToken(page);
  await revokeAllAccess(page);
}, EXPECTED_ERRORS);

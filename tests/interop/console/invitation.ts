// An owner creates an invitation link. An outsider follows it and is refused. A new colleague follows it, signs in at
// the issuer, and lands on the link's path. Every kind of sign-in also ends at the path of `?return=`.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, runScenario } from "./harness.ts";
import {
  button,
  card,
  checkPage,
  createCluster,
  field,
  heading,
  link,
  row,
  submitDialog,
  submitHandle,
  waitForText,
} from "./steps.ts";

/** A page of the gateway that is not the console. */
const DESTINATION = "/download?from=a%20link";
const RETURN_LINK = `/?return=${encodeURIComponent(DESTINATION)}`;

/** Checks that `action` ends with a navigation to the destination, and that its request has the session cookie. */
async function expectArrival(page: Page, action: () => Promise<unknown>): Promise<void> {
  const url = input.origin + DESTINATION;
  const [request] = await Promise.all([page.waitForRequest(url), page.waitForURL(url), action()]);
  assert.match((await request.headerValue("cookie")) ?? "", /socialweb-session-/);
}

/** Opens a page in a browser without cookies. */
async function openSignedOut(page: Page, url: string): Promise<void> {
  await page.goto("about:blank");
  await page.context().clearCookies();
  await page.goto(url);
}

async function signInAtIssuer(page: Page, login: string): Promise<void> {
  await button(page, "Continue with Corp").click();
  await field(page, "Login").fill(login);
  await button(page, "Sign in").click();
}

async function invite(page: Page): Promise<string> {
  await page.goto(RETURN_LINK);
  await submitHandle(page, input.handle);
  await page.locator("input[type=password]").fill(input.password);
  await expectArrival(page, () => button(page, "Sign in and authorize").click());

  await page.goto("/");
  await createCluster(page, "shop");
  await link(page, "Members").click();
  await button(page, "Create a link").click();
  await field(page, "Role").selectOption("edit");
  await field(page, "In").selectOption("shop");
  await field(page, "Page to open").fill(DESTINATION);
  await submitDialog(page, "Create link");
  await row(page, "edit", "shop").waitFor();
  await checkPage(page, "members");
  return card(page, "Invitations").locator(".snippet code").innerText();
}

async function accept(page: Page, invitation: string): Promise<void> {
  await openSignedOut(page, invitation);
  await waitForText(page, "to accept your invitation");
  await signInAtIssuer(page, "eve");
  await waitForText(page, "You are not admitted to this gateway");
  await checkPage(page, "refused");
  assert.equal(page.url(), invitation);

  await page.context().clearCookies();
  await signInAtIssuer(page, "bob");
  await waitForText(page, `${input.handle} invites you to the cluster shop`);
  await checkPage(page, "invitation");
  await expectArrival(page, () => button(page, "Accept").click());

  await page.goto("/#/members");
  await button(page, "Account: corp:bob").waitFor();
  await row(page, "corp:bob", "edit", "shop").waitFor();
  await page.goto(invitation);
  await waitForText(page, "This invitation was used");
}

async function followReturnPaths(page: Page): Promise<void> {
  await expectArrival(page, () => page.goto(RETURN_LINK, { waitUntil: "commit" }));
  for (const path of ["//other.test", "/\\other.test", "https://other.test/", "javascript:a()", "/xrpc/a.b.c"]) {
    await page.goto(`/?return=${encodeURIComponent(path)}#/members`);
    await heading(page, "Members").waitFor();
  }
  await openSignedOut(page, RETURN_LINK);
  await expectArrival(page, () => signInAtIssuer(page, "bob"));
}

await runScenario(
  async (page) => {
    await accept(page, await invite(page));
    await followReturnPaths(page);
  },
  [/status of 404 .*getInvitation/],
);

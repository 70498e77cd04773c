// An owner makes a cluster private, and creates an invitation link. An outsider follows it and is refused. A new
// colleague follows it, signs in at the issuer, and lands on the link's page of the cluster. Strangers and the pages of
// another tenant stay outside. Every kind of sign-in also ends at the path of `?return=`.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, openOtherBrowser, runScenario } from "./harness.ts";
import { expectOrders, expectSecondHost, managePrivateCluster, ordersUrl, otherTenant, shop } from "./private-cluster.ts";
import {
  button,
  card,
  checkPage,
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
const INVITED_QUERY = "id=7&note=a%20b,c%2Fd";
const MEMBER_COOKIE = "socialweb-access";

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
  await page.goto(url, { waitUntil: "commit" });
}

async function shopCookies(page: Page): Promise<string[]> {
  const cookies = await page.context().cookies();
  return cookies.filter(({ domain }) => domain === new URL(shop).hostname).map(({ name }) => name);
}

async function signInAtIssuer(page: Page, login: string): Promise<void> {
  await button(page, "Continue with Corp").click();
  await field(page, "Login").fill(login);
  await button(page, "Sign in").click();
}

async function signInAsOwner(page: Page): Promise<void> {
  await page.goto(RETURN_LINK);
  await submitHandle(page, input.handle);
  await page.locator("input[type=password]").fill(input.password);
  await expectArrival(page, () => button(page, "Sign in and authorize").click());
  await page.goto("/");
}

async function invite(page: Page): Promise<string> {
  await link(page, "Members").click();
  await button(page, "Create a link").click();
  await field(page, "Role").selectOption("edit");
  await field(page, "In").selectOption("shop");
  await field(page, "Page to open").fill(otherTenant);
  await button(page, "Create link").click();
  await waitForText(page.getByRole("alert"), "not served by a cluster that this invitation shares");
  await field(page, "Page to open").fill(ordersUrl(INVITED_QUERY));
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
  await button(page, "Accept").click();
  await expectOrders(page, INVITED_QUERY);
  assert.deepEqual(await shopCookies(page), [MEMBER_COOKIE]);
  await expectSecondHost(page);

  await page.goto("/#/members");
  await button(page, "Account: corp:bob").waitFor();
  await field(page, "Working in").selectOption({ label: input.handle });
  await link(page, "shop").waitFor();
  await link(page, "Members").click();
  await row(page, "corp:bob", "edit", "shop").waitFor();
  await page.goto(invitation);
  await waitForText(page, "This invitation was used");
}

async function signInFromPrivateUrl(page: Page): Promise<void> {
  await openSignedOut(page, ordersUrl("from=bookmark"));
  await link(page, "Sign in").click();
  await waitForText(page, "to open the private site");
  await signInAtIssuer(page, "bob");
  await expectOrders(page, "from=bookmark");
}

/** The operator admits carol, but she is not a member. */
async function refuseStranger(page: Page): Promise<void> {
  const stranger = await openOtherBrowser(page);
  await stranger.goto(ordersUrl("from=stranger"), { waitUntil: "commit" });
  await link(stranger, "Sign in").click();
  await signInAtIssuer(stranger, "carol");
  await heading(stranger, "You are not a member of this private site").waitFor();
  await waitForText(stranger, new URL(shop).hostname);
  await waitForText(stranger, "Ask the site's owner to add did:sso:");
  await checkPage(stranger, "not-a-member");
  assert.equal(new URL(stranger.url()).origin, input.origin);
  assert(!(await shopCookies(stranger)).includes(MEMBER_COOKIE), "the stranger has the cookie of a member");
  await stranger.context().close();
}

/** The member's browser sends its cookie with each of these requests. Only a link may use it. */
async function refuseOtherTenant(page: Page): Promise<void> {
  const url = ordersUrl("from=other");
  for (const [markup, status] of [
    [`<iframe src="${url}"></iframe>`, 403],
    [`<form method="post" action="${url}"><button>Go</button></form>`, 403],
    [`<a href="${url}">Go</a>`, 200],
  ] as const) {
    await page.goto(otherTenant);
    const insert = async () => {
      await page.evaluate((html) => document.body.insertAdjacentHTML("beforeend", html), markup);
      if (markup.includes("Go")) await page.getByText("Go").click();
    };
    const [response] = await Promise.all([page.waitForResponse(url), insert()]);
    assert.match((await response.request().headerValue("cookie")) ?? "", /socialweb-access=/, markup);
    assert.equal(response.status(), status, markup);
  }
  await expectOrders(page, "from=other");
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
    await signInAsOwner(page);
    await managePrivateCluster(page);
    await accept(page, await invite(page));
    await signInFromPrivateUrl(page);
    await refuseStranger(page);
    await refuseOtherTenant(page);
    await followReturnPaths(page);
  },
  [
    /status of 404 .*getInvitation/,
    /status of 400 .*(createInvitation|updateClusterAccess|createAccessCredential)/,
    /status of 403 .*(forkCluster|access\/authorize)/,
  ],
);

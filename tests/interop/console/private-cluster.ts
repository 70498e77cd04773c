// The steps of the invitation scenario in which the owner makes the cluster `shop` private, and shares it.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, openOtherBrowser, until } from "./harness.ts";
import {
  IMAGE,
  MARKUP,
  assertFitsScreen,
  assertMarkupIsText,
  button,
  card,
  checkPage,
  fetchPage,
  field,
  heading,
  link,
  openTab,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

/** The two origins of the owner's app, and that of the app of another tenant below the same domain. */
export const { shop, secondHost, otherTenant } = input as typeof input &
  Record<"shop" | "secondHost" | "otherTenant", string>;

/** The app responds with "orders" and the query that it has received. */
export const ordersUrl = (query: string) => `${shop}/cgi-bin/orders?${query}`;

const REFUSAL = "This site is private";
const LINKS_CARD = "Share links and header secrets";

export async function expectOrders(page: Page, query: string): Promise<void> {
  await page.waitForURL(({ href }) => href === ordersUrl(query));
  assert.equal((await page.locator("body").innerText()).trim(), `orders ${query}`);
}

/** Checks that a script of the open page reaches the cluster's second host, which the browser has never opened. */
export async function expectSecondHost(page: Page): Promise<void> {
  const url = `${secondHost}/cgi-bin/orders?from=script`;
  const [response] = await Promise.all([
    page.waitForResponse(url),
    page.evaluate((target) => void fetch(target, { mode: "no-cors", credentials: "include" }), url),
  ]);
  assert.equal(response.status(), 200);
}

async function waitForResponse(path: string, expected: string, headers: Record<string, string> = {}): Promise<void> {
  const url = new URL(path, shop);
  await until(`"${expected}" at ${path}`, async () => (await fetchPage(url, headers)).includes(expected));
}

async function makePrivate(page: Page): Promise<void> {
  await waitForResponse("/", "home");
  await row(page, "shop", "Public").waitFor();
  await page.goto("/#/clusters/shop/access");
  await button(page, "Make private").click();
  await submitDialog(page, "Make private");
  await waitForText(card(page, "Visitors"), "This cluster is private");
  await waitForResponse("/", REFUSAL);

  await page.goto("/#/apps/shop/shop");
  await page.locator(".badge", { hasText: "Private" }).waitFor();
  await waitForText(card(page, "Rollout"), "the URL has answered");
  await page.goto("/#/clusters/shop/access");
}

async function editExceptions(page: Page): Promise<void> {
  await button(page, "Edit exceptions").click();
  await field(page, "Paths without a sign-in").fill("/");
  await button(page, "Save exceptions").click();
  await waitForText(page.getByRole("alert"), "would admit all visitors");
  await field(page, "Paths without a sign-in").fill("/hook\n");
  await field(page, "Open the LoadBalancers").check();
  await checkPage(page, "exceptions");
  await submitDialog(page, "Save exceptions");
  await waitForText(card(page, "Visitors"), "open to all clients");
  await waitForResponse("/hook", "received");
  await waitForResponse("/", REFUSAL);
}

async function createAndRevokeShareLink(page: Page): Promise<void> {
  await button(page, "New share link").click();
  await field(page, "Name").fill(MARKUP);
  await field(page, "Page to open").fill(otherTenant);
  await button(page, "Create link").click();
  await waitForText(page.getByRole("alert"), "must be a URL of this cluster");
  await field(page, "Page to open").fill(ordersUrl("from=link"));
  await submitDialog(page, "Create link");
  const shareLink = await card(page, LINKS_CARD).locator(".snippet code").innerText();
  await assertMarkupIsText(card(page, LINKS_CARD));
  await checkPage(page, "share-link");

  const guest = await openOtherBrowser(page);
  await until("the link to work", async () => (await guest.goto(shareLink))?.ok() === true);
  await expectOrders(guest, "from=link");
  await expectSecondHost(guest);
  assert.equal((await guest.goto(secondHost))?.url(), `${secondHost}/`);
  await guest.goto(shop);

  await button(page, `Revoke ${MARKUP}`).click();
  await submitDialog(page, "Revoke");
  // The page of a valid link navigates, which would interrupt the next `goto`.
  await until("the end of the link", () => guest.evaluate(async (url) => (await fetch(url)).status === 403, shareLink));
  assert.equal((await guest.goto(shareLink))?.status(), 403);
  await guest.goto(ordersUrl("from=cookie"), { waitUntil: "commit" });
  await heading(guest, "This share link has ended").waitFor();
  await checkPage(guest, "link-ended");
  await guest.context().close();
}

async function createAndRevokeHeaderSecret(page: Page): Promise<void> {
  await button(page, "New header secret").click();
  await field(page, "Name").fill("monitor");
  await submitDialog(page, "Create secret");
  const [name, value] = (await card(page, LINKS_CARD).locator(".snippet code").innerText()).split(": ");
  await waitForResponse("/", "home", { [name]: value });
  await row(page, "monitor", "Header secret", "The owner", "Never").waitFor();
  await page.setViewportSize({ width: 360, height: 740 });
  await assertFitsScreen(page, "access");
  await page.setViewportSize({ width: 1280, height: 800 });

  await button(page, "Revoke monitor").click();
  await submitDialog(page, "Revoke");
  await waitForResponse("/", "was revoked", { [name]: value });
}

async function checkForkDefaults(page: Page): Promise<void> {
  await page.goto("/#/clusters/shop");
  await openTab(page, "Settings");
  await button(page, "Fork").click();
  await field(page, "Name").fill("preview");
  assert.equal(await field(page, "Access").inputValue(), "private");
  assert.equal(await page.getByLabel("Let the copy open outside connections").isChecked(), false);
  await checkPage(page, "fork-defaults");
  await button(page, "Cancel").click();
}

async function createPrivateClusters(page: Page): Promise<void> {
  await link(page, "Clusters").click();
  await button(page, "New cluster").click();
  await field(page, "Name").fill("empty");
  await field(page, "Access").selectOption("Private");
  await submitDialog(page, "Create cluster");
  await page.locator(".badge", { hasText: "Private" }).waitFor();

  await page.goto("/#/deploy");
  await field(page, "Image").fill(IMAGE);
  await field(page, "App name").fill("worker");
  await field(page, "URL").selectOption("No URL");
  await field(page, "Access").selectOption("Private");
  await button(page, "Deploy").click();
  await page.waitForURL(({ hash }) => hash === "#/deploy/worker/worker");
  await link(page, "Clusters").click();
  await row(page, "worker", "Private").waitFor();
}

/** Starts on the home page. */
export async function managePrivateCluster(page: Page): Promise<void> {
  await makePrivate(page);
  await editExceptions(page);
  await createAndRevokeShareLink(page);
  await createAndRevokeHeaderSecret(page);
  await checkForkDefaults(page);
  await createPrivateClusters(page);
}

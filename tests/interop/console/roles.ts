// A viewer meets the limits of their role. The owner sees who holds each kubeconfig, reads the table of tokens, removes
// the member's roles one at a time, and signs out everywhere without losing the team.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, openOtherBrowser, runScenario } from "./harness.ts";
import {
  button,
  card,
  checkPage,
  downloadKubeconfig,
  field,
  heading,
  link,
  openTab,
  row,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

/** Has the role view in the whole account, and edit in blog and in wiki. */
const { member } = input as typeof input & { member: string };

async function describeDownload(page: Page): Promise<[string, string[]]> {
  await button(page, "Download kubeconfig").click();
  const description = await page.locator("#dialog-description").innerText();
  const lifetimes = await field(page, "Expires").locator("option").allInnerTexts();
  await submitDialog(page, "Cancel");
  return [description, lifetimes];
}

async function expectLimit(page: Page, needed: string) {
  await heading(page, "Your role does not include this").waitFor();
  await waitForText(page, `needs ${needed}`);
  assert.equal(await page.getByText(/Loading failed|Try again/).count(), 0);
}

async function visitAsViewer(viewer: Page) {
  await viewer.goto("/");
  await signIn(viewer, member, member);
  await field(viewer, "Working in").selectOption({ label: input.handle });
  await link(viewer, "shop").click();
  const [description, lifetimes] = await describeDownload(viewer);
  assert.match(description, /has your role view in shop/);
  assert.deepEqual(lifetimes, ["In 1 hour", "In 8 hours", "In 24 hours"]);
  await downloadKubeconfig(viewer);
  await row(viewer, member, "Active").waitFor();
  await openTab(viewer, "Secrets");
  await expectLimit(viewer, "the role edit");
  await checkPage(viewer, "limit");
  await openTab(viewer, "Objects");
  await field(viewer, "Kind").selectOption("Secret");
  await expectLimit(viewer, "a higher role");
  await link(viewer, "Tokens").click();
  await heading(viewer, "Tokens").waitFor();
  await expectLimit(viewer, "the role admin");
}

async function listHolders(page: Page) {
  await link(page, "shop").click();
  const [description, lifetimes] = await describeDownload(page);
  assert.match(description, /full access/);
  assert.equal(lifetimes.at(-1), "Never");
  await downloadKubeconfig(page);
  await row(page, input.handle, "Active").waitFor();
  await row(page, member, "Active").waitFor();
  await checkPage(page, "holders");
}

async function readTokens(page: Page) {
  await link(page, "Tokens").click();
  await row(page, "github-previews", "repository_id=123456789").waitFor();
  await checkPage(page, "tokens");
  // A word that is broken across lines has several rectangles.
  const brokenWords = await card(page, "Tokens and rules of pipelines").evaluate((table) => {
    const broken = [];
    const texts = document.createTreeWalker(table, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
      for (const word of (texts.currentNode.nodeValue ?? "").matchAll(/\w+/g)) {
        const range = document.createRange();
        range.setStart(texts.currentNode, word.index);
        range.setEnd(texts.currentNode, word.index + word[0].length);
        if (word[0].length < 20 && range.getClientRects().length > 1) broken.push(word[0]);
      }
    }
    return broken;
  });
  assert.deepEqual(brokenWords, []);
}

async function removeRoles(page: Page, viewer: Page) {
  await link(page, "Members").click();
  await button(row(page, member, "wiki"), `Remove ${member}`).click();
  await submitDialog(page, "Remove");
  await row(page, member, "wiki").waitFor({ state: "detached" });
  await button(row(page, member, "The whole account"), `Remove ${member}`).click();
  await waitForText(page.getByRole("dialog"), "They lose the role view in the whole account. They keep edit in blog.");
  await checkPage(page, "remove-role");
  await submitDialog(page, "Remove");
  await row(page, member, "The whole account").waitFor({ state: "detached" });
  await row(page, member, "edit", "blog").waitFor();
  await waitForText(viewer, /^Your role: edit in blog$/);
}

async function signOutEverywhere(page: Page, viewer: Page) {
  await button(page, /^Account/).click();
  await button(page, "Sign out everywhere").click();
  await waitForText(page.getByRole("dialog"), "Your members, invitations and tokens are kept");
  await submitDialog(page, "Sign out everywhere");
  await waitForText(viewer, "your role applies again");
  await signIn(page);
  await waitForText(viewer, "Your role: edit in blog");
  await link(page, "Members").click();
  await row(page, member, "edit", "blog").waitFor();
  await button(card(page, "Invitations"), /^Revoke/).waitFor();
  await link(page, "Tokens").click();
  await row(page, "github-previews").waitFor();
}

await runScenario(
  async (page) => {
    const viewer = await openOtherBrowser(page);
    await visitAsViewer(viewer);
    await signIn(page);
    await listHolders(page);
    await readTokens(page);
    await removeRoles(page, viewer);
    await signOutEverywhere(page, viewer);
  },
  // A poll can coincide with signing out everywhere.
  [/status of 403.*(getSession|list[A-Z]\w+)/],
);

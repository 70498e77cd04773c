// The operator of a new server signs in by the link, deploys an image, opens its URL and reads its log.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, openOtherBrowser, runScenario } from "./harness.ts";
import { IMAGE, button, card, field, heading, link, signInAsOperator, waitForText } from "./steps.ts";

const { signInLink } = input as typeof input & { signInLink: string };

const COMMAND = "socialweb-computer console";
const SERVER = "mkdir -p /www; echo hello > /www/index.html; echo now serving; httpd -f -p 8080 -h /www";

/** A program that previews the link runs the page's script, but does not click. */
async function preview(other: Page) {
  await other.goto(signInLink);
  await button(other, "Sign in as operator").waitFor();
  assert.equal(other.url(), new URL("/", signInLink).href);
  await other.goBack();
  assert.equal(other.url(), "about:blank");
}

async function deploy(page: Page) {
  await field(page, "Image").fill(IMAGE);
  await field(page, "Port").fill("8080");
  await field(page, "App name").fill("web");
  await page.getByText("More settings").click();
  await field(page, "Command").fill(`sh -c '${SERVER}'`);
  await button(page, "Deploy").click();
}

async function openUrl(page: Page) {
  const url = await card(page, "Rollout").getByRole("link").innerText();
  const site = await page.context().newPage();
  await site.goto(url);
  await waitForText(site, "hello");
  await site.close();
}

await runScenario(async (page) => {
  await waitForText(page, COMMAND);
  assert.equal(await field(page, "Handle").count(), 0);
  const other = await openOtherBrowser(page);
  await preview(other);

  await signInAsOperator(page, signInLink);
  assert.doesNotMatch(page.url(), /sign-in|session-key/);
  await deploy(page);
  await openUrl(page);
  await link(page, "Open the app").click();
  await waitForText(page.getByRole("log"), "now serving");

  const newTab = await page.context().newPage();
  await newTab.goto("/");
  await button(newTab, "Account: operator").waitFor();
  assert.doesNotMatch(await newTab.locator("body").innerText(), /did:local|NaN|undefined/);

  await other.goto(signInLink);
  await button(other, "Sign in as operator").click();
  await heading(other, "This link was used or has expired").waitFor();
  await waitForText(other, COMMAND);
});

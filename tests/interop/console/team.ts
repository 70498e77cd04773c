// An owner adds a member. The member changes a variable and a tag of an app, and rolls back. Then the owner removes them.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, runScenario, until } from "./harness.ts";
import {
  MARKUP,
  assertFitsScreen,
  assertMarkupIsText,
  button,
  card,
  checkPage,
  fetchPage,
  field,
  link,
  row,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

const { owner, showsVersion } = input as typeof input & { owner: string; showsVersion: boolean };

async function addMember(page: Page) {
  await signIn(page, owner, owner);
  await link(page, "Members").click();
  await button(page, "Add a member").click();
  await field(page, "Handle").fill(input.handle);
  await field(page, "Role").selectOption("edit");
  await field(page, "In").selectOption("shop");
  await submitDialog(page, "Add member");
  await row(page, input.handle, "edit", "shop").waitFor();
  await checkPage(page, "members");
}

async function expectRelease(page: Page, url: URL, revision: number, version: number, greeting: string) {
  await row(page, new RegExp(`^${revision}\\D`), `shop:${version}`, "Current").waitFor();
  await waitForText(card(page, "Rollout"), "the URL has answered");
  const expected = `${showsVersion ? `v${version} ` : ""}${greeting}`;
  await until(expected, async () => (await fetchPage(url)).trim() === expected);
}

async function operateApp(page: Page) {
  await field(page, "Working in").selectOption({ label: owner });
  const url = new URL(await card(page, "Apps").getByRole("link", { name: /^http/ }).innerText());
  assert.equal(url.hostname, "shop.localhost");
  await checkPage(page, "home");
  await link(page, "App shop in shop").click();
  await expectRelease(page, url, 1, 1, "hello");

  await button(page, "Change GREETING").click();
  assert.equal(await field(page, "Value").inputValue(), "hello");
  await field(page, "Value").fill(MARKUP);
  await checkPage(page, "variable");
  await submitDialog(page, "Deploy");
  await expectRelease(page, url, 2, 1, MARKUP);
  await assertMarkupIsText(card(page, "Variables"));
  await assertMarkupIsText(page.getByRole("log"));

  await button(page, "Change the image").click();
  const image = await field(page, "Image").inputValue();
  assert.match(image, /[/]shop:1$/);
  await field(page, "Image").fill(image.replace(/1$/, "2"));
  await submitDialog(page, "Deploy");
  await expectRelease(page, url, 3, 2, MARKUP);
  await page
    .getByRole("img", { name: /^Requests: [1-9]/ })
    .locator("canvas")
    .waitFor();
  await checkPage(page, "app");

  await button(page, "Roll back to release 1").click();
  await submitDialog(page, "Roll back");
  await expectRelease(page, url, 4, 1, "hello");
  await page.setViewportSize({ width: 375, height: 800 });
  await assertFitsScreen(page, "app");
}

await runScenario(
  async (page) => {
    await addMember(page);
    const ownerCookies = await page.context().cookies();
    await page.context().clearCookies();
    await page.goto("/");
    await signIn(page);
    await operateApp(page);

    const status = await fetch(`${input.origin}/xrpc/computer.socialweb.gateway.removeMember`, {
      method: "POST",
      headers: {
        origin: input.origin,
        "content-type": "application/json",
        cookie: ownerCookies.map(({ name, value }) => `${name}=${value}`).join("; "),
      },
      body: JSON.stringify({ member: input.handle }),
    }).then((response) => response.status);
    assert.equal(status, 200);
    await waitForText(page, "No clusters yet.");
    assert.equal(await field(page, "Working in").count(), 0);
  },
  [/status of 403/],
);

// An owner adds a member. The member changes a variable and a tag of an app, rolls back, and submits a form that is
// older than a release of the owner. Then the owner lowers their role, and removes them.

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
  deployChange,
  fetchPage,
  field,
  heading,
  link,
  row,
  sessionHeaders,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

const { owner, showsVersion } = input as typeof input & { owner: string; showsVersion: boolean };

/** Calls a procedure of the gateway as the owner. */
type OwnerCall = (method: string, body: object) => Promise<void>;

async function keepOwnerSession(page: Page): Promise<OwnerCall> {
  const cookie = (await page.context().cookies()).map(({ name, value }) => `${name}=${value}`).join("; ");
  const headers = { ...(await sessionHeaders(page)), "content-type": "application/json", cookie };
  return async (method, body) => {
    const response = await fetch(`${input.origin}/xrpc/computer.socialweb.gateway.${method}`, {
      method: "POST",
      headers,
      body: JSON.stringify(body),
    });
    assert.equal(response.status, 200, await response.text());
  };
}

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
  await row(page, new RegExp(`^${revision}\\D`), `shop:${version}`, "Worked", "Current").waitFor();
  await waitForText(card(page, "Rollout"), "the URL has answered");
  const expected = `${showsVersion ? `v${version} ` : ""}${greeting}`;
  await until(expected, async () => (await fetchPage(url)).trim() === expected);
}

/** Returns the app's URL, and the reference of `shop:2`. */
async function operateApp(page: Page) {
  await field(page, "Working in").selectOption({ label: owner });
  const url = new URL(await card(page, "Apps").getByRole("link", { name: /^http/ }).innerText());
  assert.equal(url.hostname, "shop.localhost");
  await checkPage(page, "home");
  await link(page, "App shop in shop").click();
  await heading(page, "shop in shop").waitFor();
  await expectRelease(page, url, 1, 1, "hello");
  await row(page, /^1\D/, `by ${owner}`).waitFor();

  await button(page, "Change GREETING").click();
  assert.equal(await field(page, "Value").inputValue(), "hello");
  await field(page, "Value").fill(MARKUP);
  await checkPage(page, "variable");
  await deployChange(page);
  await expectRelease(page, url, 2, 1, MARKUP);
  await row(page, /^2\D/, "variable GREETING", `by ${input.handle}`).waitFor();
  await assertMarkupIsText(card(page, "Variables"));
  await assertMarkupIsText(page.getByRole("log"));

  await button(page, "Change the image").click();
  const image = await field(page, "Image").inputValue();
  assert.match(image, /[/]shop:1$/);
  const secondImage = image.replace(/1$/, "2");
  await field(page, "Image").fill(secondImage);
  await deployChange(page);
  await expectRelease(page, url, 3, 2, MARKUP);
  await page
    .getByRole("img", { name: /^Requests: [1-9]/ })
    .locator("canvas")
    .waitFor();
  await checkPage(page, "app");

  await button(page, "Roll back to release 1").click();
  await submitDialog(page, "Roll back");
  await expectRelease(page, url, 4, 1, "hello");
  return { url, secondImage };
}

async function submitOlderForm(page: Page, asOwner: OwnerCall, url: URL, image: string) {
  await link(page, "All settings").click();
  await heading(page, "Update shop in shop").waitFor();
  await asOwner("deployImage", { cluster: "shop", name: "shop", image });
  const account = await field(page, "Working in").inputValue();
  const query = new URLSearchParams({ cluster: "shop", name: "shop", account }).toString();
  const headers = await sessionHeaders(page);
  await until("the owner's release", async () => {
    const response = await page.request.get(`/xrpc/computer.socialweb.gateway.getRollout?${query}`, { headers });
    return ((await response.json()) as { outcome?: string }).outcome === "Worked";
  });

  await field(page, "Variables").fill("GREETING=hi");
  await button(page, "Deploy").click();
  await link(page, "Open the app").click();
  await expectRelease(page, url, 6, 2, "hi");
}

async function viewApp(page: Page, asOwner: OwnerCall) {
  await asOwner("addMember", { member: input.handle, role: "view", cluster: "shop" });
  await waitForText(page, "Your role: view in shop");
  assert.equal(await button(page, "Roll back to release 1").count(), 0);
  await button(page, "Show 6 releases").click();
  for (const name of ["Change the image", "All settings", "Change GREETING", "Roll back to release 1", "Delete shop"]) {
    assert(await button(page, name).isDisabled(), `${name} is enabled`);
  }
  await page.setViewportSize({ width: 375, height: 800 });
  await assertFitsScreen(page, "app");

  await link(page, "Clusters").click();
  assert(await button(page, "Stop shop").isDisabled(), "Stop is enabled");
}

await runScenario(
  async (page) => {
    await addMember(page);
    const asOwner = await keepOwnerSession(page);
    await page.context().clearCookies();
    await page.goto("/");
    await signIn(page);
    const { url, secondImage } = await operateApp(page);
    await submitOlderForm(page, asOwner, url, secondImage);
    await viewApp(page, asOwner);

    await asOwner("removeMember", { member: input.handle });
    await heading(page, "You have no access to this account").waitFor();
    await link(page, "Open your own account").click();
    await waitForText(page, "No clusters yet.");
    assert.equal(await field(page, "Working in").count(), 0);
  },
  [/status of 403/],
);

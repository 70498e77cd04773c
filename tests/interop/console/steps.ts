// Locators and user actions that several console scenarios share.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { get } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";
import axe from "axe-core";
import type { Locator, Page } from "playwright-core";
import { TIMEOUT_MS, input, screenshot, until } from "./harness.ts";

export const IMAGE = "localhost/busybox:1";
/** Contains no slash, so it is also a valid name for a Role. */
export const MARKUP = "<img src=x onerror=alert(1)><b>bold&amp;";

export type Kubectl = (...args: string[]) => Promise<string>;

export const button = (scope: Page | Locator, name: string | RegExp) =>
  scope.getByRole("button", { name, exact: true });
export const link = (page: Page, name: string) => page.getByRole("link", { name, exact: true });
export const heading = (page: Page, name: string) => page.getByRole("heading", { name, exact: true });
export const field = (page: Page, label: string) => page.getByLabel(label, { exact: true });
export const card = (page: Page, name: string) => page.getByRole("region", { name, exact: true });

/** Locates the table rows that contain all of `texts`. */
export function row(page: Page, ...texts: (string | RegExp)[]): Locator {
  return texts.reduce((rows, hasText) => rows.filter({ hasText }), page.locator("tbody tr"));
}

export async function waitForText(scope: Page | Locator, text: string | RegExp): Promise<void> {
  await scope.getByText(text).first().waitFor();
}

export async function openTab(page: Page, title: string): Promise<void> {
  const tab = link(page, title).and(page.locator(".tabs a"));
  await tab.click();
  await tab.and(page.locator("[aria-current=page]")).waitFor();
}

export async function submitDialog(page: Page, label: string): Promise<void> {
  await button(page.getByRole("dialog"), label).click();
  await page.locator("dialog").waitFor({ state: "detached" });
}

/** Submits a dialog of an app's page, and deploys the change that it has added. */
export async function deployChange(page: Page): Promise<void> {
  await submitDialog(page, "Add to changes");
  await button(page, /^Deploy \d+ changes?$/).click();
  await card(page, "Changes to deploy").waitFor({ state: "detached" });
}

/** Connects to loopback, because the system may not resolve the subdomains of `localhost`. */
export function fetchPage({ host, port, pathname }: URL, headers: Record<string, string> = {}): Promise<string> {
  return new Promise((resolve) => {
    const options = { host: "127.0.0.1", port, path: pathname, headers: { ...headers, host }, agent: false };
    const request = get(options, (body) => resolve(text(body)));
    request.on("error", (error) => resolve(error.message));
  });
}

export async function submitHandle(page: Page, handle: string): Promise<void> {
  await field(page, "Handle").fill(handle);
  await page.keyboard.press("Enter");
}

/** `typed` is the text that the user enters for the account `handle`. */
export async function signIn(page: Page, typed = input.handle, handle = input.handle): Promise<void> {
  await submitHandle(page, typed);
  await page.locator("input[type=password]").fill(input.password);
  if (input.pds === "reference") {
    await button(page, "Sign in").click();
    await button(page, "Authorize").click();
  } else {
    await button(page, "Sign in and authorize").click();
  }
  await button(page, `Account: ${handle}`).waitFor();
}

/** Opens a link of `socialweb-computer console`. */
export async function signInAsOperator(page: Page, url: string): Promise<void> {
  await page.goto(url, { waitUntil: "commit" });
  await button(page, "Sign in as operator").click();
  await button(page, "Account: operator").waitFor();
}

/** Returns the headers that a request needs beside the cookie, to have the session of `page`. */
export async function sessionHeaders(page: Page): Promise<Record<string, string>> {
  const key = await page.evaluate(() => localStorage.getItem("sessionKey"));
  return { origin: input.origin, "socialweb-session-key": key ?? "" };
}

export async function createCluster(page: Page, name: string): Promise<void> {
  await button(page, "New cluster").click();
  await field(page, "Name").fill(name);
  await submitDialog(page, "Create cluster");
  await heading(page, name).waitFor();
}

/** Downloads a kubeconfig for the open cluster, and returns a kubectl that uses it. */
export async function downloadKubeconfig(page: Page): Promise<Kubectl> {
  await button(page, "Download kubeconfig").click();
  const [download] = await Promise.all([page.waitForEvent("download"), submitDialog(page, "Download")]);
  assert.equal(download.suggestedFilename(), `${await page.locator("h1").innerText()}.kubeconfig`);
  const env = { HOME: input.directory, KUBECONFIG: join(input.directory, `${randomUUID()}.kubeconfig`) };
  await download.saveAs(env.KUBECONFIG);
  return async (...args) => (await promisify(execFile)(input.kubectl, args, { env, timeout: TIMEOUT_MS })).stdout;
}

export async function assertRevoked(kubectl: Kubectl): Promise<void> {
  await assert.rejects(kubectl("get", "--raw", "/api/v1/pods"), /You must be logged in/);
}

/** Creates a Pod that stays Pending because no node can match its selector. */
export async function createPendingPod(kubectl: Kubectl, name: string): Promise<void> {
  await kubectl("run", name, `--image=${IMAGE}`, '--overrides={"spec":{"nodeSelector":{"disk":"tape"}}}');
}

export async function applyObjects(kubectl: Kubectl, items: object[], verb: "apply" | "create" = "apply") {
  const file = join(input.directory, `${randomUUID()}.json`);
  await writeFile(file, JSON.stringify({ apiVersion: "v1", kind: "List", items }));
  await kubectl(verb, "--validate=false", `--filename=${file}`);
}

/** Replaces text in the YAML editor. The editor renders only the lines in view, so this uses the clipboard. */
export async function editYaml(page: Page, from: string | RegExp, to: string): Promise<void> {
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await field(page, "Object YAML").press("Control+a");
  await page.keyboard.press("Control+c");
  const text = await page.evaluate(() => navigator.clipboard.readText());
  const edited = text.replace(from, () => to);
  assert.notEqual(edited, text);
  await page.evaluate((replacement) => navigator.clipboard.writeText(replacement), edited);
  await page.keyboard.press("Control+v");
}

/** Waits for the page to load, saves a screenshot, and runs all default rules of axe-core. */
export async function checkPage(page: Page, name: string): Promise<void> {
  await until(`${name} to load`, async () => (await field(page, "Loading").count()) === 0);
  await screenshot(page, name);
  // The CSP does not apply to scripts that the debugger evaluates.
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate<axe.AxeResults>(
    "axe.run({ preload: false, resultTypes: ['violations'] })",
  );
  const failures = violations.flatMap(({ id, nodes }) =>
    nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`),
  );
  assert.deepEqual(failures, [], `${name} is not accessible`);
}

export async function assertMarkupIsText(scope: Locator): Promise<void> {
  await waitForText(scope, MARKUP);
  assert.equal(await scope.locator("img:not(.cm-widgetBuffer), b").count(), 0);
}

const MAX_TAB_PRESSES = 40;

export const focused = (target: Locator) => target.and(target.page().locator(":focus"));

export async function tabTo(target: Locator) {
  await target.waitFor();
  for (let presses = 0; (await focused(target).count()) === 0; presses++) {
    assert(presses < MAX_TAB_PRESSES, "the Tab key does not reach the element");
    await target.page().keyboard.press("Tab");
  }
}

export async function assertFitsScreen(page: Page, name: string) {
  await checkPage(page, `phone-${name}`);
  const overflowing = await page
    .locator("html, .card, dialog")
    .evaluateAll((elements) =>
      elements.filter((element) => element.scrollWidth > element.clientWidth).map((element) => element.textContent),
    );
  assert.deepEqual(overflowing, [], `${name} scrolls horizontally`);
}

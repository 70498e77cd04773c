// The steps that the scenarios of an app's page share.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { until } from "./harness.ts";
import { IMAGE, button, card, fetchPage, field, link, row, sessionHeaders } from "./steps.ts";

/** Serves its variables. It does not listen while `WAIT` is `yes`, and exits at the start while `WAIT` is `fail`. */
const SITE = [
  'echo "started $A"; touch /is-fail; touch /is-yes; mkdir -p /www',
  "[ -e /is-$WAIT ] && echo waiting with $WAIT && mv /is-$WAIT /now && [ -e /is-yes ] && exit 3",
  "[ -e /now ] && sleep 3600",
  'echo "A=$A B=$B TOKEN=$TOKEN" > /www/index.html; httpd -p 80 -h /www',
  "until [ -e /crash ]; do sleep 0.1; done; rm /crash; echo last words; exit 7",
].join("; ");

/** The refusals that these scenarios cause. */
export const REFUSALS = [/status of 40[09]/];

/** Calls a procedure of the gateway with the session of the page. */
export async function call(page: Page, method: string, data: object): Promise<void> {
  const response = await page.request.post(`/xrpc/computer.socialweb.gateway.${method}`, {
    data,
    headers: await sessionHeaders(page),
  });
  assert.equal(response.status(), 200, await response.text());
}

/** Lists objects through the console's proxy. `path` starts with the name of the cluster. */
export async function listObjects(page: Page, path: string): Promise<object[]> {
  const response = await page.request.get(`/k8s/${path}`, { headers: await sessionHeaders(page) });
  assert.equal(response.status(), 200, await response.text());
  return ((await response.json()) as { items: object[] }).items;
}

export async function fillForm(page: Page, fields: Record<string, string>): Promise<void> {
  await field(page, "Image").waitFor();
  if (!(await field(page, "Command").isVisible())) await page.getByText("More settings").click();
  for (const [label, text] of Object.entries(fields)) await field(page, label).fill(text);
}

/** Deploys the app `busybox` with the form, and returns its URL. Ends on the page of the rollout. */
export async function deploySite(page: Page, fields: Record<string, string>): Promise<URL> {
  await page.goto("/#/deploy");
  await fillForm(page, { Image: IMAGE, Port: "80", Command: `sh -c '${SITE}'`, ...fields });
  await button(page, "Deploy").click();
  return new URL(await card(page, "Rollout").getByRole("link").innerText());
}

export async function waitForRelease(page: Page, revision: number): Promise<void> {
  await row(page, new RegExp(`^${revision}\\D`), "Worked", "Current").waitFor();
}

export async function openApp(page: Page, revision: number): Promise<void> {
  await link(page, "Open the app").click();
  await waitForRelease(page, revision);
}

export async function waitForSite(url: URL, text: string): Promise<void> {
  await until(text, async () => (await fetchPage(url)).trim() === text);
}

export async function setVariable(page: Page, name: string, value: string): Promise<void> {
  await button(page, "Add a variable").click();
  await field(page, "Name").fill(name);
  await field(page, "Value").fill(value);
}

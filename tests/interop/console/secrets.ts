// Creates, reveals, changes, rolls back and erases a secret in a cluster's vault. Starts no node.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { screenshot } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  MARKUP,
  assertMarkupIsText,
  button,
  checkPage,
  createCluster,
  field,
  heading,
  link,
  openTab,
  row,
  sessionHeaders,
  submitDialog,
  waitForText,
} from "./steps.ts";

const PATH = "apps/web/database";
const METHODS = "/xrpc/computer.socialweb.gateway";

/** Reveals a version, and returns its values in the order of their keys. */
async function reveal(page: Page, version: number): Promise<string[]> {
  await button(page, `Reveal version ${version}`).click();
  const card = page.getByRole("region", { name: `Values of version ${version}` });
  await card.waitFor();
  return card.locator("code").allTextContents();
}

/** Adds a version outside the page, as another client would. */
async function putElsewhere(page: Page, values: object) {
  const data = { cluster: "dev", path: PATH, ...values };
  const response = await page.request.post(`${METHODS}.putSecret`, { data, headers: await sessionHeaders(page) });
  assert.equal(response.status(), 200);
}

async function create(page: Page) {
  await waitForText(page, "No secrets yet");
  await button(page, "New secret").click();
  await field(page, "Path").fill("../other");
  await field(page, "Key 1").fill("password");
  await field(page, "Value 1").fill(MARKUP);
  await button(page, "Add key").click();
  await field(page, "Key 2").fill("password");
  await field(page, "Value 2").fill("first\nsecond");
  await button(page, "Create secret").click();
  await waitForText(page.getByRole("alert"), "more than once");
  await field(page, "Key 2").fill("certificate");
  await button(page, "Create secret").click();
  await waitForText(page.getByRole("alert"), "Invalid secret path");
  await field(page, "Path").fill(PATH);
  await screenshot(page, "new");
  await submitDialog(page, "Create secret");

  await row(page, "certificate, password", "Active").waitFor();
  assert(!(await page.content()).includes("second"), "a value is in the page before it is revealed");
  const [response, values] = await Promise.all([page.waitForResponse(/\.getSecret\?/), reveal(page, 1)]);
  assert.equal(response.headers()["cache-control"], "no-store");
  assert.deepEqual(values, ["first\nsecond", MARKUP]);
  await assertMarkupIsText(page.getByRole("region", { name: "Values of version 1" }));
  await button(page, "Hide").click();
  await page.getByText(MARKUP).waitFor({ state: "detached" });
}

async function addVersions(page: Page) {
  // The editor must not overwrite a version that was written while it was open.
  await button(page, "New version").click();
  await field(page, "Value 2").fill("lost");
  await putElsewhere(page, { data: { password: "second" }, binaryData: { keystore: "/wAB" } });
  await button(page, "Save version").click();
  await waitForText(page.getByRole("alert"), "is at version 2, not 1");
  await submitDialog(page, "Cancel");

  await button(page, "New version").click();
  await waitForText(page, "Binary data, 3 B");
  assert.equal(await field(page, "Value 2").inputValue(), "second");
  await field(page, "Value 2").fill("third");
  await submitDialog(page, "Save version");
  assert.deepEqual(await reveal(page, 3), ["/wAB", "third"]);

  await button(page, "Roll back to version 1").click();
  await submitDialog(page, "Roll back");
  assert.deepEqual(await reveal(page, 4), ["first\nsecond", MARKUP]);
}

async function deleteVersions(page: Page) {
  await button(page, "Delete version 2").click();
  await button(page, "Destroy version 2").click();
  await submitDialog(page, "Destroy");
  await row(page, "Destroyed").waitFor();
  await button(page, "Delete version 3").click();
  await button(page, "Undelete version 3").click();
  assert.deepEqual(await reveal(page, 3), ["/wAB", "third"]);
  await checkPage(page, "history");
}

await runAsUser(
  async (page) => {
    await createCluster(page, "dev");
    await openTab(page, "Secrets");
    await create(page);
    await addVersions(page);
    await deleteVersions(page);

    await link(page, "All secrets").click();
    await link(page, PATH).waitFor();
    await checkPage(page, "list");
    await link(page, PATH).click();
    await heading(page, PATH).waitFor();
    await button(page, "Purge").click();
    await submitDialog(page, "Purge");
    await waitForText(page, "No secrets yet");
  },
  // A poll of the history can overlap the purge.
  [/status of 40[09].*putSecret/, /status of 404.*getSecretHistory/],
);

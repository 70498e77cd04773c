// A failed export and the server's refusals are reported, and replaced content is not offered as a backup.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { Page, Route } from "playwright-core";
import { input } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import { IMAGE, button, checkPage, createCluster, field, link, openTab, row, submitDialog, waitForText } from "./steps.ts";

/** The ID of a backup of the public cluster shop, from a time at which it was private. */
const { backup } = input as typeof input & { backup: string };

const EXPORT_METHOD = /[.]createExportLink/;

const alert = (page: Page) => page.getByRole("dialog").getByRole("alert");

async function downloadArchive(page: Page) {
  const [download] = await Promise.all([page.waitForEvent("download"), submitDialog(page, "Download archive")]);
  return download;
}

/** The dialog reports a refusal. The browser reports a failure of its download, and keeps no file. */
async function failExport(page: Page) {
  let downloads = 0;
  page.on("download", () => downloads++);
  await openTab(page, "Settings");
  await button(page, "Export").click();
  const failures: [(route: Route) => Promise<void>, string][] = [
    [(route) => route.abort("connectionrefused"), "The server cannot be reached"],
    [(route) => route.fulfill({ status: 502, body: "Bad Gateway" }), "status 502"],
  ];
  for (const [answer, message] of failures) {
    await page.route(EXPORT_METHOD, answer, { times: 1 });
    await button(page, "Download archive").click();
    await waitForText(alert(page), message);
  }
  await checkPage(page, "export");
  assert.equal(downloads, 0);

  const complete = await downloadArchive(page);
  assert.equal(await complete.failure(), null);
  assert.equal(complete.suggestedFilename(), "shop.cluster");

  const truncating = createServer((_, response) => {
    response.writeHead(200, { "content-disposition": "attachment" });
    response.write("part".repeat(1000), () => response.socket?.end());
  });
  await once(truncating.listen(0, "127.0.0.1").unref(), "listening");
  const truncatedUrl = `http://127.0.0.1:${(truncating.address() as AddressInfo).port}/`;
  const spentUrl = complete.url();
  for (const url of [spentUrl, truncatedUrl]) {
    await page.route(EXPORT_METHOD, (route) => route.fulfill({ json: { url } }), { times: 1 });
    await button(page, "Export").click();
    const failed = await downloadArchive(page);
    assert.notEqual(await failed.failure(), null, url);
  }
  truncating.close();
}

async function refuseInput(page: Page) {
  await field(page, "Maximum nodes").fill("99999999999");
  await button(page, "Save changes").click();
  await waitForText(page.getByRole("alert"), "spec.nodes.max must be a whole number of at most 2147483647");
  await button(page, "Fork").click();
  await field(page, "Name").fill("My Fork");
  await button(page, "Fork cluster").click();
  await waitForText(alert(page), "A cluster name must have 1 to 63 lowercase letters");
  await submitDialog(page, "Cancel");
  await button(page, "Delete cluster").click();
  await waitForText(page.getByRole("dialog"), /apps.*volumes.*domains.*share links.*roles and invitations/);
  await submitDialog(page, "Cancel");
}

async function explainLargePod(page: Page) {
  const containers = [{ name: "large", image: IMAGE, resources: { requests: { cpu: "500" } } }];
  await openTab(page, "Apply");
  const pod = { apiVersion: "v1", kind: "Pod", metadata: { name: "large" }, spec: { containers } };
  await field(page, "Manifest").fill(JSON.stringify(pod));
  await button(page, "Apply").click();
  await row(page, "large", "created").waitFor();
  for (const tab of ["Workloads", "Events"]) {
    await openTab(page, tab);
    await waitForText(row(page), "it requests cpu 500");
    assert.doesNotMatch(await page.getByRole("main").innerText(), /cluster update|--/);
  }
}

async function restoreInPlace(page: Page) {
  await openTab(page, "Backups");
  await button(page, `Restore in place: shop from ${backup}`).click();
  await field(page, "Type “shop” to confirm").fill("shop");
  await button(page, "Replace content").click();
  assert.match(await alert(page).innerText(), /is public now; make it private first[.]$/);
  await field(page, "Make the data public, even if it was private").check();
  await submitDialog(page, "Replace content");
  const toast = await page.getByText(/Backup \S+ has the replaced content/).innerText();
  const undoBackup = /Backup (\S+)/.exec(toast)?.[1] ?? assert.fail(toast);
  await button(page, "Dismiss").click();

  await openTab(page, "Backups");
  await row(page, undoBackup, "Complete, undoes a restore").waitFor();
  await checkPage(page, "undo");
  await link(page, "Clusters").click();
  await link(page, "All backups").click();
  assert.doesNotMatch(await row(page, "shop", "Complete").innerText(), new RegExp(undoBackup));
}

/** The server refuses such a deletion only while its disk is nearly full, so the test supplies the refusal. */
async function purgeCluster(page: Page) {
  await link(page, "Clusters").click();
  await createCluster(page, "scratch");
  await link(page, "Clusters").click();
  await button(page, "Delete scratch").click();
  await field(page, "Type “scratch” to confirm").fill("scratch");
  const purge = field(page, "Purge it if it cannot be kept");
  assert.equal(await purge.count(), 0);
  const forced: boolean[] = [];
  await page.route(/[.]deleteCluster/, (route) => {
    const { force } = route.request().postDataJSON() as { force: boolean };
    forced.push(force);
    const json = { error: "Conflict", reason: "CannotKeep", message: "it cannot be kept for a restore" };
    return force ? route.continue() : route.fulfill({ status: 409, json });
  });
  await button(page, "Delete cluster").click();
  await waitForText(alert(page), "cannot be kept for a restore");
  assert.equal(await purge.isChecked(), false);
  await purge.check();
  await submitDialog(page, "Delete cluster");
  assert.deepEqual(forced, [false, true]);
  await link(page, "scratch").waitFor({ state: "detached" });
}

await runAsUser(
  async (page) => {
    await link(page, "shop").click();
    await failExport(page);
    await refuseInput(page);
    await explainLargePod(page);
    await restoreInPlace(page);
    await purgeCluster(page);
  },
  [EXPORT_METHOD, /status of 400.*(updateCluster|forkCluster)/, /status of 409/],
);

// Forks a cluster, exports the fork, imports the archive, and restores from a backup. Starts no node.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import type { Page } from "playwright-core";
import { input, screenshot, until } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  assertFitsScreen,
  button,
  createCluster,
  downloadKubeconfig,
  field,
  focused,
  heading,
  link,
  openTab,
  row,
  submitDialog,
  tabTo,
  waitForText,
} from "./steps.ts";

const BACKUP_INTERVAL_MS = 5000;

async function expectCopy(page: Page, name: string) {
  await heading(page, name).waitFor();
  await openTab(page, "Workloads");
  await row(page, "web", "80/TCP").waitFor();
}

/** Exports the open cluster, and returns the path of the archive. */
async function exportCluster(page: Page): Promise<string> {
  await openTab(page, "Settings");
  await button(page, "Export").click();
  const [download] = await Promise.all([page.waitForEvent("download"), submitDialog(page, "Download archive")]);
  const archive = join(input.directory, download.suggestedFilename());
  await download.saveAs(archive);
  return archive;
}

async function importWithMissingImage(page: Page) {
  await page.setViewportSize({ width: 1280, height: 800 });
  const kubectl = await downloadKubeconfig(page);
  await kubectl("create", "deployment", "shop", "--image=registry.socialweb.internal/shop:1", "--replicas=0");
  const archive = await exportCluster(page);
  await link(page, "Clusters").click();
  await button(page, "Import").click();
  await field(page, "Name").fill("moved");
  await field(page, "Archive").setInputFiles(archive);
  await submitDialog(page, "Import cluster");
  await heading(page, "moved").waitFor();
  await waitForText(page.locator(".toast"), /An archive has no images, and this account's registry lacks \S*shop:1/);
}

async function refuseToReplaceCluster(page: Page) {
  execFileSync(input.backupCommand[0], input.backupCommand.slice(1));
  await openTab(page, "Backups");
  await row(page, "Complete").first().waitFor();
  await screenshot(page, "backups");
  await button(page, /^Restore imported from/)
    .first()
    .click();
  await field(page, "Name").fill("imported");
  await button(page, "Restore cluster").click();
  await waitForText(page.getByRole("alert"), "already exists; choose a new name");
  await button(page, "Cancel").click();
}

async function restoreInPlace(page: Page) {
  await button(page, /^Restore in place: imported from/)
    .first()
    .click();
  await field(page, "Type “imported” to confirm").fill("imported");
  await screenshot(page, "restore-in-place");
  await submitDialog(page, "Replace content");
  await page.getByText(/Backup \S+ has the replaced content/).waitFor();
  await button(page, "Dismiss").click();
  await expectCopy(page, "imported");
}

async function restoreToTime(page: Page, forkedAt: number) {
  // The dialog proposes the time of the last round, so an earlier round must have saved the fork.
  await until("three rounds of the backup", () => Promise.resolve(Date.now() - forkedAt > 3 * BACKUP_INTERVAL_MS));
  await link(page, "Clusters").click();
  await link(page, "branch").click();
  await openTab(page, "Backups");
  const badge = await page.getByText(/^Continuous since/).innerText();
  const since = new Date(badge.replace("Continuous since ", "").replace(/\s/g, " "));
  assert(since.getTime() > forkedAt, badge);
  await button(page, "Choose a time for branch").click();
  // The field has local time, and drops zero seconds.
  const local = new Date(since.getTime() - since.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
  await field(page, "Time").fill(local.replace(/:00$/, ""));
  await screenshot(page, "restore-time");
  await button(page, "Continue").click();
  await field(page, "Name").fill("earlier");
  await submitDialog(page, "Restore cluster");
  await expectCopy(page, "earlier");
}

async function restoreDeletedClusterWithKeyboardOnPhone(page: Page) {
  await page.setViewportSize({ width: 360, height: 740 });
  await link(page, "Clusters").click();
  await button(page, "Delete dev").click();
  await field(page, "Type “dev” to confirm").fill("dev");
  await submitDialog(page, "Delete cluster");
  await link(page, "dev").waitFor({ state: "detached" });
  await assertFitsScreen(page, "clusters");
  await link(page, "All backups").click();
  await row(page, "dev", "Deleted").waitFor();
  await assertFitsScreen(page, "backups");
  await link(page, "dev").click();
  await heading(page, "Backups of dev").waitFor();
  await tabTo(button(page, /^Restore dev from/).first());
  await page.keyboard.press("Enter");
  await focused(field(page, "Name")).waitFor();
  await assertFitsScreen(page, "restore");
  await page.keyboard.press("Enter");
  await expectCopy(page, "dev");
}

await runAsUser(
  async (page) => {
    await createCluster(page, "dev");
    const kubectl = await downloadKubeconfig(page);
    await kubectl("create", "service", "clusterip", "web", "--tcp=80");
    await kubectl("create", "ingress", "shop", "--rule=shop.example.test/*=web:80");

    await openTab(page, "Settings");
    await button(page, "Fork").click();
    await field(page, "Name").fill("branch");
    await screenshot(page, "fork");
    await submitDialog(page, "Fork cluster");
    await expectCopy(page, "branch");
    const forkedAt = Date.now();
    await openTab(page, "Overview");
    await row(page, /http:\/\/shop\.example\.test\.branch-.*\.localhost:\d+/, "Ingress default/shop").waitFor();

    const archive = await exportCluster(page);
    await link(page, "Clusters").click();
    await button(page, "Import").click();
    await field(page, "Name").fill("imported");
    await field(page, "Archive").setInputFiles({ name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("a") });
    await button(page, "Import cluster").click();
    await waitForText(page.getByRole("alert"), "not an archive");
    await field(page, "Archive").setInputFiles(archive);
    await screenshot(page, "import");
    await submitDialog(page, "Import cluster");
    await expectCopy(page, "imported");

    await refuseToReplaceCluster(page);
    await restoreInPlace(page);
    await restoreToTime(page, forkedAt);
    await restoreDeletedClusterWithKeyboardOnPhone(page);
    await importWithMissingImage(page);
  },
  [/status of 400.*importCluster/, /status of 409.*restoreCluster/],
);

// Applies manifests, watches objects, changes settings, and stops and deletes a cluster. Starts no node.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { screenshot, until } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  type Kubectl,
  MARKUP,
  assertMarkupIsText,
  button,
  createCluster,
  createPendingPod,
  downloadKubeconfig,
  field,
  heading,
  link,
  openTab,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

const MANIFESTS = `apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: "${MARKUP}"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: Not_Valid}
---
apiVersion: v1
kind: Event
metadata: {name: markup}
involvedObject: {kind: Role, namespace: default, name: "${MARKUP}"}
reason: "${MARKUP}"
message: "${MARKUP}"
`;

async function applyManifests(page: Page, kubectl: Kubectl) {
  await openTab(page, "Apply");
  await field(page, "Manifest").fill("kind: [");
  await button(page, "Apply").click();
  await waitForText(page.getByRole("alert"), "Document 1: line");

  // The example names a public image. Suspending its Job prevents a pull even if the dry run is broken.
  await field(page, "Manifest").clear();
  await button(page, "Add example").click();
  await until("the example", async () => (await field(page, "Manifest").inputValue()).includes("kind: Job"));
  await field(page, "Manifest").fill(`${await field(page, "Manifest").inputValue()}  suspend: true\n`);
  await button(page, "Dry run").click();
  await row(page, "hello", "would be created").waitFor();
  assert.equal(await kubectl("get", "jobs", "--output=name"), "");

  await page
    .locator("input[type=file]")
    .setInputFiles({ name: "objects.yaml", mimeType: "application/yaml", buffer: Buffer.from(MANIFESTS) });
  await until("the file", async () => (await field(page, "Manifest").inputValue()).endsWith(MANIFESTS));
  await field(page, "Manifest").press("Control+Enter");
  await waitForText(page, "Applied 3 of 4 objects");
  await row(page, "Not_Valid", "failed", "metadata.name").waitFor();
  await assertMarkupIsText(row(page, "Role", "created"));
  await screenshot(page, "apply");
}

async function inspectObjects(page: Page, kubectl: Kubectl) {
  await openTab(page, "Events");
  await assertMarkupIsText(page.locator("tbody"));
  await createPendingPod(kubectl, "archive");
  await row(page, "archive", "NotTriggerScaleUp").first().waitFor();
  await screenshot(page, "events");

  await openTab(page, "Workloads");
  await row(page, "archive", "Pending", /No node can be added.*selector/).waitFor();
  await screenshot(page, "pending");
  await button(page, "Delete Job hello").click();
  await submitDialog(page, "Delete");
  await heading(page, "Jobs").waitFor({ state: "detached" });
  assert.equal(await kubectl("get", "jobs", "--output=name"), "");
}

/** Four Workloads tabs need 36 watches, which exceeds both the browser's connections and the gateway's streams. */
async function watchInSeveralTabs(page: Page, kubectl: Kubectl) {
  const others = [];
  for (let count = 0; count < 3; count++) {
    const other = await page.context().newPage();
    await other.goto(page.url());
    await row(other, "archive").waitFor();
    others.push(other);
  }
  await kubectl("create", "service", "clusterip", "web", "--tcp=80");
  for (const tab of [page, ...others]) await row(tab, "web", "80/TCP").waitFor();
  for (const other of others) await other.close();
}

async function reconnect(page: Page, kubectl: Kubectl) {
  await page.context().setOffline(true);
  await waitForText(page, "Connection lost");
  await row(page, "archive").waitFor();
  await screenshot(page, "offline");
  await kubectl("delete", "pod", "archive");
  await page.context().setOffline(false);
  await heading(page, "No Pods").waitFor();
  await page.getByText("Connection lost").waitFor({ state: "detached" });
}

async function changeSettings(page: Page) {
  await openTab(page, "Settings");
  for (const value of ["1024", ""]) {
    await field(page, "Memory (MiB)").fill(value);
    await button(page, "Save changes").click();
    await button(page, "Discard").waitFor({ state: "detached" });
    await page.reload();
    assert.equal(await field(page, "Memory (MiB)").inputValue(), value);
  }
}

async function stopAndStart(page: Page, kubectl: Kubectl) {
  await button(page, "Stop dev").click();
  await submitDialog(page, "Stop cluster");
  await openTab(page, "Workloads");
  await heading(page, "This cluster is stopped").waitFor();
  await assert.rejects(kubectl("get", "--raw", "/api/v1/pods"), /stopped/);
  await screenshot(page, "stopped");
  await button(page, "Start dev").click();
  await row(page, "web", "80/TCP").waitFor();
}

async function rejectNewClusters(page: Page) {
  await link(page, "Clusters").click();
  await waitForText(page.getByRole("group", { name: "Clusters" }), "1 of 1");
  await button(page, "New cluster").click();
  for (const [name, error] of [
    ["My Cluster", "lowercase"],
    ["dev", "has a cluster named dev"],
    ["second", "limit"],
  ]) {
    await field(page, "Name").fill(name);
    await button(page, "Create cluster").click();
    await waitForText(page.getByRole("alert"), error);
  }
  await screenshot(page, "limit");
  await submitDialog(page, "Cancel");
}

async function deleteCluster(page: Page) {
  await button(page, "Delete dev").click();
  assert(await button(page, "Delete cluster").isDisabled());
  await page.getByLabel("to confirm").fill("dev");
  await submitDialog(page, "Delete cluster");
  await waitForText(page, "No clusters yet");
  await page.goBack();
  await heading(page, "Cluster not found").waitFor();
}

const EXPECTED_ERRORS = [/status of 400.*applyManifests/, /status of 40[03].*createCluster/, /ERR_INTERNET_DISCONNECTED/];

await runAsUser(async (page) => {
  await createCluster(page, "dev");
  const kubectl = await downloadKubeconfig(page);
  await applyManifests(page, kubectl);
  await inspectObjects(page, kubectl);
  await watchInSeveralTabs(page, kubectl);
  await reconnect(page, kubectl);
  await changeSettings(page);
  await stopAndStart(page, kubectl);
  await rejectNewClusters(page);
  await deleteCluster(page);
}, EXPECTED_ERRORS);

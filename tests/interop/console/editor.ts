// The server reads the text of the YAML editor as kubectl does, and an unsaved edit survives other pages.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  type Kubectl,
  applyObjects,
  button,
  createCluster,
  downloadKubeconfig,
  editYaml,
  field,
  heading,
  link,
  openTab,
} from "./steps.ts";

/** Strings that some version of YAML reads as another type, unless the editor quotes them. */
const AMBIGUOUS = "y N on Off yes ~ null 0400 0o17 0x1F 0b11 -0b1 1_000 1e3 1. .5 +1 08 1:30 .inf .NaN 2020-01-01 << =";

async function openYaml(page: Page, kind: string, name: string) {
  await openTab(page, "Objects");
  await field(page, "Kind").selectOption(kind);
  await link(page, name).click();
  await openTab(page, "YAML");
}

async function save(page: Page) {
  await button(page, "Review changes").click();
  await button(page, "Save changes").click();
  await button(page, "Reload").waitFor();
}

async function saveOctalModes(page: Page, kubectl: Kubectl) {
  const labels = { app: "web" };
  const volumes = [{ name: "keys", secret: { secretName: "keys" } }];
  const template = { metadata: { labels }, spec: { containers: [{ name: "web", image: IMAGE }], volumes } };
  const spec = { replicas: 0, selector: { matchLabels: labels }, template };
  await applyObjects(kubectl, [{ apiVersion: "apps/v1", kind: "Deployment", metadata: { name: "web" }, spec }]);
  await openYaml(page, "Deployment.apps", "web");
  for (const [text, value] of [
    ["0400", "256"],
    ["0644", "420"],
  ]) {
    await editYaml(page, /defaultMode: \d+/, `defaultMode: ${text}`);
    await save(page);
    assert.equal(await kubectl("get", "deployment/web", "--output=jsonpath={.spec..defaultMode}"), value);
  }
}

async function keepUnsavedEdit(page: Page, kubectl: Kubectl) {
  const strings = Object.fromEntries(AMBIGUOUS.split(" ").map((text, index) => [`key${index}`, text]));
  const data = { ...strings, y: "key", "0400": "key", colour: "red" };
  await applyObjects(kubectl, [{ apiVersion: "v1", kind: "ConfigMap", metadata: { name: "paint" }, data }], "create");
  await openYaml(page, "ConfigMap", "paint");
  await editYaml(page, "colour: red", "colour: green");
  await openTab(page, "Events");
  await link(page, "Clusters").click();
  await link(page, "dev").click();
  await heading(page, "dev").waitFor();

  const question = page.waitForEvent("dialog");
  await page.evaluate(() => void setTimeout(() => location.reload()));
  assert.equal((await question).type(), "beforeunload");
  await (await question).dismiss();

  await openYaml(page, "ConfigMap", "paint");
  await save(page);
  const saved: unknown = JSON.parse(await kubectl("get", "configmap/paint", "--output=jsonpath={.data}"));
  assert.deepEqual(saved, { ...data, colour: "green" });
}

await runAsUser(async (page) => {
  await createCluster(page, "dev");
  const kubectl = await downloadKubeconfig(page);
  await saveOctalModes(page, kubectl);
  await keepUnsavedEdit(page, kubectl);
});

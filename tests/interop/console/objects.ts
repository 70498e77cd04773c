// Opens and edits objects of built-in and custom kinds. Starts no node.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { until } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  type Kubectl,
  MARKUP,
  applyObjects,
  assertFitsScreen,
  assertMarkupIsText,
  button,
  card,
  checkPage,
  createCluster,
  downloadKubeconfig,
  editYaml,
  field,
  heading,
  link,
  openTab,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

const GATEWAY_GROUP = "gateway.networking.k8s.io";

function customResourceDefinition(group: string, kind: string, plural: string, scope = "Namespaced") {
  const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
  const subresources = group === GATEWAY_GROUP ? { status: {} } : {};
  const versions = [{ name: "v1", served: true, storage: true, schema, subresources }];
  return {
    apiVersion: "apiextensions.k8s.io/v1",
    kind: "CustomResourceDefinition",
    metadata: { name: `${plural}.${group}`, annotations: { "api-approved.kubernetes.io": "unapproved" } },
    spec: { group, scope, names: { kind, plural }, versions },
  };
}

async function openObject(page: Page, kind: string, name: string) {
  await openTab(page, "Objects");
  await field(page, "Kind").selectOption(kind);
  await link(page, name).click();
  await heading(page, name).waitFor();
}

async function editCustomResource(page: Page, kubectl: Kubectl) {
  await applyObjects(kubectl, [customResourceDefinition("example.test", "Widget", "widgets")]);
  await kubectl("wait", "crd/widgets.example.test", "--for=condition=Established");
  const spec = { colour: "red", size: 1, since: "2020-01-01T00:00:00Z", answer: "no" };
  // A custom status may have any shape.
  const status = { phase: MARKUP, conditions: [null, { type: "Painted", message: { nested: true } }] };
  await applyObjects(kubectl, [
    { apiVersion: "example.test/v1", kind: "Widget", metadata: { name: "gear" }, spec, status },
  ]);
  const patch = (change: object) =>
    kubectl("patch", "widget/gear", "--type=merge", `--patch=${JSON.stringify({ spec: change })}`);
  const savedSpec = async () => JSON.parse(await kubectl("get", "widget/gear", "--output=jsonpath={.spec}")) as object;

  await openObject(page, "Widget.example.test", "gear");
  await assertMarkupIsText(card(page, "Details"));
  await row(page, "Painted").waitFor();
  await openTab(page, "YAML");
  await page.reload();

  await editYaml(page, "colour: red", "colour: red: dark");
  await button(page, "Review changes").click();
  await waitForText(page.getByRole("alert"), /line \d+/);
  await button(page, "Discard").click();
  // The next render replaces the editor, and the label of this button.
  await button(page, "Reload").waitFor();

  // A change of another field is kept.
  await editYaml(page, "colour: red", "colour: green");
  await patch({ size: 2 });
  await button(page, "Review changes").click();
  await waitForText(page, "Other fields have changed");
  assert.deepEqual(await savedSpec(), { ...spec, size: 2 });

  // A change of the same field, after the review, is a conflict.
  await patch({ colour: "blue" });
  await button(page, "Save changes").click();
  await row(page, "spec.colour", /red\s*blue\s*green/).waitFor();
  await checkPage(page, "conflict");
  assert.deepEqual(await savedSpec(), { ...spec, size: 2, colour: "blue" });
  await button(page, "Use my values").click();
  await waitForText(page.locator(".cm-deletedChunk"), "blue");
  await button(page, "Save changes").click();
  await waitForText(page, "Changes saved.");
  assert.deepEqual(await savedSpec(), { ...spec, size: 2, colour: "green" });

  await button(page, "Delete").click();
  await submitDialog(page, "Delete");
  await waitForText(page, "This Widget has been deleted.");
  await page.reload();
  await heading(page, "Widget not found").waitFor();
}

async function showMarkupAsText(page: Page, kubectl: Kubectl) {
  const name = `${MARKUP}?#,=`;
  await applyObjects(kubectl, [
    { apiVersion: "rbac.authorization.k8s.io/v1", kind: "ClusterRole", metadata: { name } },
  ]);
  await openObject(page, "ClusterRole.rbac.authorization.k8s.io", name);
  await assertMarkupIsText(page.getByRole("main"));
  await openTab(page, "YAML");
  await editYaml(page, /^metadata:$/m, `metadata:\n  labels: {edited: "yes"}`);
  await assertMarkupIsText(field(page, "Object YAML"));
  await editYaml(page, /^ {2}annotations:$/m, `  annotations:\n    note: "${MARKUP}"`);
  await button(page, "Review changes").click();
  await assertMarkupIsText(field(page, "Changes"));
  await button(page, "Save changes").click();
  await waitForText(page, "Changes saved.");
  assert.equal(
    await kubectl("get", "clusterroles", "--selector=edited", "--output=jsonpath={..annotations.note}"),
    MARKUP,
  );
}

async function revealSecret(page: Page, kubectl: Kubectl) {
  const value = "hunter2-password";
  const encoded = Buffer.from(value).toString("base64");
  // `kubectl apply` repeats the value in an annotation.
  await applyObjects(kubectl, [
    { apiVersion: "v1", kind: "Secret", metadata: { name: "db" }, stringData: { password: value } },
  ]);
  const isShown = async () => (await page.getByText(value).or(page.getByText(encoded)).count()) > 0;
  await openObject(page, "Secret", "db");
  await row(page, "password", "Hidden").waitFor();
  assert(!(await isShown()));
  await button(page, "Reveal password").click();
  await row(page, "password", value).waitFor();
  await checkPage(page, "secret");
  await openTab(page, "YAML");
  await heading(page, "The YAML is hidden").waitFor();
  assert(!(await isShown()));
  await button(page, "Reveal").click();
  await waitForText(page, encoded);
}

async function restartAndRollBackStatefulSet(page: Page, kubectl: Kubectl) {
  const labels = { app: "db" };
  const podSpec = { nodeSelector: { disk: "tape" }, containers: [{ name: "db", image: IMAGE }] };
  const template = { metadata: { labels }, spec: podSpec };
  const spec = { replicas: 2, podManagementPolicy: "Parallel", selector: { matchLabels: labels }, template };
  await applyObjects(kubectl, [{ apiVersion: "apps/v1", kind: "StatefulSet", metadata: { name: "db" }, spec }]);
  const annotations = () => kubectl("get", "statefulset/db", "--output=jsonpath={.spec.template.metadata.annotations}");

  await openTab(page, "Overview");
  await waitForText(page, "db-0 and 1 other Pod are not running.");
  await openTab(page, "Workloads");
  await link(page, "db").click();
  await row(page, "db-1", "Pending").waitFor();
  await button(page, "Restart").click();
  await submitDialog(page, "Restart");
  assert.match(await annotations(), /restartedAt/);
  await button(page, "Roll back to revision 1").click();
  await submitDialog(page, "Roll back");
  await row(page, /^3Current/, "annotations").waitFor();
  assert.equal(await annotations(), "");
  await row(page, "SuccessfulCreate").first().waitFor();
}

async function visitOnPhoneInDarkMode(page: Page) {
  await page.setViewportSize({ width: 360, height: 740 });
  await page.emulateMedia({ colorScheme: "dark" });
  await assertFitsScreen(page, "statefulset");
  await link(page, "db-0").click();
  await heading(page, "Containers").waitFor();
  await assertFitsScreen(page, "pod");
  await openTab(page, "YAML");
  await field(page, "Object YAML").waitFor();
  await assertFitsScreen(page, "yaml");
  await openTab(page, "Shell");
  await heading(page, "No container is running").waitFor();
}

async function listRouteAddress(page: Page, kubectl: Kubectl) {
  await openTab(page, "Overview");
  await applyObjects(kubectl, [
    customResourceDefinition(GATEWAY_GROUP, "GatewayClass", "gatewayclasses", "Cluster"),
    customResourceDefinition(GATEWAY_GROUP, "Gateway", "gateways"),
    customResourceDefinition(GATEWAY_GROUP, "HTTPRoute", "httproutes"),
  ]);
  await until("the GatewayClass", async () =>
    (await kubectl("get", "gatewayclasses").catch(String)).includes("socialweb "),
  );
  const common = { apiVersion: `${GATEWAY_GROUP}/v1`, metadata: { name: "site" } };
  const listeners = [{ name: "http", protocol: "HTTP", port: 80 }];
  const rules = [{ backendRefs: [{ name: "web", port: 80 }] }];
  await applyObjects(kubectl, [
    { ...common, kind: "Gateway", spec: { gatewayClassName: "socialweb", listeners } },
    { ...common, kind: "HTTPRoute", spec: { parentRefs: [{ name: "site" }], rules } },
  ]);
  await row(page, /http:\/\/dev-.*\.localhost:\d+/, "HTTPRoute default/site").waitFor();
}

const EXPECTED_ERRORS = [/status of 400.*parseManifest/];

await runAsUser(async (page) => {
  await createCluster(page, "dev");
  const kubectl = await downloadKubeconfig(page);
  await editCustomResource(page, kubectl);
  await showMarkupAsText(page, kubectl);
  await revealSecret(page, kubectl);
  await listRouteAddress(page, kubectl);
  await restartAndRollBackStatefulSet(page, kubectl);
  await visitOnPhoneInDarkMode(page);
}, EXPECTED_ERRORS);

// Takes a new account from sign-in to a URL with the deploy form. Then edits a variable, scales, opens a shell, and
// breaks the app twice: with the form, which the server undoes, and with the YAML editor, which the user rolls back.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { input, until } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  MARKUP,
  assertMarkupIsText,
  button,
  card,
  checkPage,
  editYaml,
  fetchPage,
  field,
  link,
  openTab,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

const TOKEN = "correct horse";
const SERVER = 'mkdir /www; echo "$GREETING" > /www/index.html; trap exit TERM; httpd -f -p 8080 -h /www & wait';

async function submitCommand(page: Page, script: string) {
  await field(page, "Command").fill(`sh -c '${script.replaceAll("'", "'\\''")}'`);
  await button(page, "Deploy").click();
}

async function deploy(page: Page): Promise<URL> {
  await field(page, "Image").fill(IMAGE);
  await field(page, "Port").fill("8080");
  await field(page, "App name").fill("web");
  await field(page, "Variables").fill("GREETING");
  await field(page, "Secret variables").fill(`TOKEN=${TOKEN}`);
  await button(page, "Deploy").click();
  await waitForText(page.getByRole("alert"), "Check the variables: line 1: expected NAME=VALUE");
  await field(page, "Variables").fill("GREETING=hello");
  await button(page, "Show manifests").click();
  const manifests = await card(page, "Manifests").innerText();
  assert.match(manifests, /kind: Deployment/);
  assert.match(manifests, /TOKEN: \(hidden\)/);
  await checkPage(page, "form");

  await page.getByText("More settings").click();
  await submitCommand(page, SERVER);
  const url = new URL(await card(page, "Rollout").getByRole("link").innerText());
  assert.equal(await fetchPage(url), "hello\n");
  await checkPage(page, "deployed");
  return url;
}

async function editVariable(page: Page, url: URL) {
  await link(page, "Open the Deployment").click();
  await openTab(page, "YAML");
  await editYaml(page, "value: hello", "value: bonjour");
  await checkPage(page, "editor");
  await button(page, "Review changes").click();
  await waitForText(page.locator(".cm-deletedChunk"), "hello");
  await waitForText(page.locator(".cm-changedLine"), "bonjour");
  await checkPage(page, "diff");
  await button(page, "Save changes").click();
  await until("the new variable", async () => (await fetchPage(url)) === "bonjour\n");
}

async function waitForPods(page: Page, count: number) {
  await until(`${count} running Pods`, async () => {
    const rows = await card(page, "Pods").locator("tbody tr").allInnerTexts();
    return rows.length === count && rows.every((pod) => /Running\s+1\/1/.test(pod));
  });
}

async function scale(page: Page) {
  await openTab(page, "Summary");
  await button(page, "Scale").click();
  await field(page, "Replicas").fill("2");
  await submitDialog(page, "Scale");
  await waitForPods(page, 2);
  await checkPage(page, "deployment");
}

async function inspectPod(page: Page) {
  await card(page, "Pods").getByRole("link").first().click();
  await page
    .getByRole("img", { name: /^CPU: [\d.,]+ mCPU now/ })
    .locator("canvas")
    .waitFor();
  await page
    .getByRole("img", { name: /^Memory: [\d.]*[1-9][\d.]* MiB now/ })
    .locator("canvas")
    .waitFor();
  await checkPage(page, "pod");

  await openTab(page, "Shell");
  await waitForText(page, "Shift+Esc moves the focus");
  await page.keyboard.type('echo "$GREETING, $TOKEN"; stty size\n');
  const screen = page.locator(".xterm-rows");
  await waitForText(screen, `bonjour, ${TOKEN}`);
  // The default size has 80 columns.
  await waitForText(screen, /^\d+ 1\d\d\s*$/);
  await checkPage(page, "shell");
  await page.keyboard.type("exit\n");
  await waitForText(page, "The shell exited.");
}

async function deployBrokenRelease(page: Page, url: URL, deployment: string) {
  await page.goto(deployment);
  await link(page, "Open the app").click();
  await row(page, /^2\D/, "Worked").waitFor();
  await link(page, "All settings").click();
  await submitCommand(page, `echo '${MARKUP}'; exit 3`);
  await card(page, "Rollout").getByRole("alert").waitFor();
  await assertMarkupIsText(page.getByRole("log"));
  await waitForText(page, "Release 2 serves instead.");
  await checkPage(page, "failed");
  assert.equal(await fetchPage(url), "bonjour\n");

  await link(page, "Clusters").click();
  await waitForText(card(page, "Apps"), "Release 3 failed");
  await row(page, "web").getByText("Ready", { exact: true }).waitFor();
  await link(page, "App web in web").click();
  await row(page, /^3\D/, "Failed", `by ${input.handle}`).waitFor();
  await row(page, /^2\D/, "Worked", "Current").waitFor();
  assert.equal(await button(page, "Roll back to release 3").count(), 0);
  await checkPage(page, "releases");
}

async function rollBackBrokenEdit(page: Page, url: URL, deployment: string) {
  await page.goto(deployment);
  await openTab(page, "YAML");
  // The script is in a Secret, and the container's command refers to it.
  await editYaml(page, "- $(SOCIALWEB_ARGUMENT_COMMAND_2)", "- exit 3");
  await button(page, "Review changes").click();
  await button(page, "Save changes").click();
  await button(page, "Review changes").waitFor();

  await link(page, "Clusters").click();
  await waitForText(card(page, "Clusters"), "CrashLoopBackOff");
  await card(page, "Apps").getByText("Failed", { exact: true }).waitFor();
  await checkPage(page, "unhealthy");

  await link(page, "App web in web").click();
  await button(page, "Roll back to release 2").click();
  await submitDialog(page, "Roll back");
  await row(page, /^5\D/, "Worked", "Current").waitFor();
  assert.equal(await fetchPage(url), "bonjour\n");
  await link(page, "Clusters").click();
  await row(page, "web").getByText("Ready", { exact: true }).waitFor();
}

/** A controller can write a status just before the editor saves, which then tries again. */
const EXPECTED_ERRORS = [/status of 409.*updateObject/, /status of 400.*deployImage/];

await runAsUser(async (page) => {
  const url = await deploy(page);
  await editVariable(page, url);
  await scale(page);
  const deployment = page.url();
  await inspectPod(page);
  await deployBrokenRelease(page, url, deployment);
  await rollBackBrokenEdit(page, url, deployment);
  await button(page, "Stop web").click();
  await submitDialog(page, "Stop cluster");
}, EXPECTED_ERRORS);

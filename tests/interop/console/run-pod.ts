// Signs in, creates a cluster, runs a Pod with kubectl, reads its log in the page and revokes the kubeconfig.

import assert from "node:assert/strict";
import { input, runScenario, screenshot } from "./harness.ts";
import {
  IMAGE,
  MARKUP,
  assertMarkupIsText,
  assertRevoked,
  button,
  createCluster,
  downloadKubeconfig,
  heading,
  link,
  openTab,
  row,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

const POD_SCRIPT = `echo same; echo same; echo '${MARKUP}'; until [ -e /finish ]; do sleep 1; done; echo finished ✓`;

await runScenario(async (page) => {
  await heading(page, "Sign in").waitFor();
  await screenshot(page, "sign-in");
  await signIn(page, ` @${input.handle.toUpperCase()} `);
  await waitForText(page, "No clusters yet");
  await screenshot(page, "no-clusters");
  await createCluster(page, "dev");
  await waitForText(page, "Scaled to zero");
  await screenshot(page, "new-cluster");
  const kubectl = await downloadKubeconfig(page);

  await openTab(page, "Workloads");
  await heading(page, "No Pods").waitFor();
  await kubectl("run", "hello", `--image=${IMAGE}`, "--restart=Never", "--command", "--", "sh", "-c", POD_SCRIPT);
  await row(page, "hello", "Running").waitFor();
  await screenshot(page, "workloads");

  await openTab(page, "Overview");
  await row(page, await kubectl("get", "pod", "hello", "--output=jsonpath={.spec.nodeName}"), /Ready/).waitFor();
  await waitForText(page.getByRole("group", { name: "Node-minutes used" }), /[1-9]/);
  await screenshot(page, "overview");
  await page.getByRole("img", { name: /[1-9].* in this period/ }).press("ArrowRight");
  await waitForText(page, "1 node on");

  await openTab(page, "Workloads");
  await link(page, "Logs of hello").click();
  const log = page.getByRole("log");
  await assertMarkupIsText(log);
  await kubectl("exec", "hello", "--", "touch", "/finish");
  await waitForText(log, "finished ✓");
  await waitForText(page, "Completed");
  // The console reconnects after the stream ends, which must not repeat or drop lines.
  await page.waitForEvent("websocket", (socket) => socket.url().includes("/log?"));
  await screenshot(page, "logs");
  assert.deepEqual(await log.locator("div").allTextContents(), ["same", "same", MARKUP, "finished ✓"]);

  await openTab(page, "Access");
  await button(row(page, "Active"), /^Revoke/).click();
  await submitDialog(page, "Revoke");
  await assertRevoked(kubectl);
  await row(page, "Revoked").waitFor();
  await screenshot(page, "revoked");

  await button(page, "Stop dev").click();
  await submitDialog(page, "Stop cluster");
});

// Shows the address of an Ingress, enables sleep, and wakes the cluster. Its Pod fits no node, so no node starts.

import assert from "node:assert/strict";
import { screenshot } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  button,
  createCluster,
  downloadKubeconfig,
  field,
  openTab,
  row,
  sessionHeaders,
  waitForText,
} from "./steps.ts";

await runAsUser(async (page) => {
  await createCluster(page, "shop");
  const kubectl = await downloadKubeconfig(page);
  await kubectl("create", "deployment", "web", `--image=${IMAGE}`, "--replicas=0");
  await kubectl("set", "resources", "deployment/web", "--requests=cpu=99");
  await kubectl("scale", "deployment/web", "--replicas=1");
  await kubectl("create", "ingress", "web", "--rule=/*=web:80");
  await openTab(page, "Overview");
  await row(page, /http:\/\/shop-.*\.localhost:\d+/, "Ingress default/web").waitFor();

  await openTab(page, "Settings");
  await field(page, "Sleep after (seconds)").fill("15");
  await page.getByRole("combobox", { name: "Mode" }).selectOption("suspend");
  await field(page, "Exempt paths").fill("/healthz, /robots.txt\n");
  await field(page, "Exempt user agents").fill("Uptime, Inc");
  await field(page, "Discard emptyDir volumes").check();
  await button(page, "Save changes").click();
  await waitForText(page, "Settings saved");
  const headers = await sessionHeaders(page);
  const saved = await page.request.get("/xrpc/computer.socialweb.gateway.listClusterDetails", { headers });
  assert.deepEqual(((await saved.json()) as { clusters: { spec: { sleep: object } }[] }).clusters[0].spec.sleep, {
    afterSeconds: 15,
    mode: "suspend",
    discardEmptyDirs: true,
    exemptPaths: ["/healthz", "/robots.txt"],
    exemptUserAgents: ["Uptime, Inc"],
  });
  await openTab(page, "Overview");
  await waitForText(page, "This cluster is asleep");
  await waitForText(page, "Sleep mode: suspend");
  await screenshot(page, "asleep");

  await button(page, "Wake").click();
  await waitForText(page, /Waiting for Deployment default\/web.*requests cpu 99/);
  await openTab(page, "Workloads");
  await row(page, "web", ".localhost").waitFor();
  await screenshot(page, "waking");

  // A sleep that `cluster sleep` requests has the same notice.
  const request = { data: { name: "shop" }, headers };
  assert.equal((await page.request.post("/xrpc/computer.socialweb.gateway.sleepCluster", request)).status(), 200);
  await openTab(page, "Overview");
  await button(page, "Wake").waitFor();
});

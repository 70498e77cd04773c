// Forks a cluster, exports the fork, and imports the archive. Starts no node.

import { join } from "node:path";
import type { Page } from "playwright-core";
import { input, runScenario, screenshot } from "./harness.ts";
import {
  button,
  createCluster,
  downloadKubeconfig,
  field,
  heading,
  link,
  openTab,
  row,
  signIn,
  submitDialog,
  waitForText,
} from "./steps.ts";

async function expectCopy(page: Page, name: string) {
  await heading(page, name).waitFor();
  await openTab(page, "Workloads");
  await row(page, "web", "80/TCP").waitFor();
}

await runScenario(
  async (page) => {
    await signIn(page);
    await createCluster(page, "dev");
    const kubectl = await downloadKubeconfig(page);
    await kubectl("create", "service", "clusterip", "web", "--tcp=80");

    await openTab(page, "Settings");
    await button(page, "Fork").click();
    await field(page, "Name").fill("branch");
    await screenshot(page, "fork");
    await submitDialog(page, "Fork cluster");
    await expectCopy(page, "branch");

    await openTab(page, "Settings");
    await button(page, "Export").click();
    const [download] = await Promise.all([page.waitForEvent("download"), submitDialog(page, "Download archive")]);
    const archive = join(input.directory, download.suggestedFilename());
    await download.saveAs(archive);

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
  },
  [/status of 400.*importCluster/],
);

// Opens the services of a project. Then deploys an app without a URL from dotenv text, and repeats that unchanged.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  MARKUP,
  assertMarkupIsText,
  button,
  card,
  checkPage,
  deployChange,
  field,
  heading,
  link,
  row,
  sessionHeaders,
  submitDialog,
  waitForText,
} from "./steps.ts";

async function submitProject(page: Page) {
  const image = { reference: IMAGE, defaults: {} };
  const web = { hasUrl: true, port: 80, releaseCommand: ["echo", MARKUP], dependsOn: ["migrate"] };
  const services = [
    { name: "db", image, entrypoint: ["sleep", "3600"] },
    { name: "migrate", image, entrypoint: ["true"], runsOnce: true, dependsOn: ["db"] },
    { name: "web", image, entrypoint: ["httpd", "-f"], ...web },
  ];
  const request = { data: { cluster: "prod", name: "shop", services }, headers: await sessionHeaders(page) };
  const response = await page.request.post("/xrpc/computer.socialweb.gateway.deployProject", request);
  assert.equal(response.status(), 200, await response.text());
  await page.reload();
}

async function openServices(page: Page) {
  await row(page, /^migrate/, "Completed", "One-time service").waitFor();
  await row(page, /^db/, "1/1 ready", "No URL").waitFor();
  await checkPage(page, "list");
  await link(page, "prod").click();
  await heading(page, "prod").waitFor();
  await link(page, "App web in prod").click();
  await waitForText(card(page, "Rollout"), "the URL has answered");
  await waitForText(card(page, "Project shop"), "next run replaces edits");
  await waitForText(card(page, "Startup"), "Depends on db.");
  await assertMarkupIsText(card(page, "Startup"));
  await checkPage(page, "web");

  for (const name of ["migrate", "db"]) {
    await link(page, name).click();
    await heading(page, `${name} in prod`).waitFor();
    await checkPage(page, name);
    assert.equal(await page.getByRole("region", { name: /^(Domains|Requests)/ }).count(), 0);
  }
}

async function deployWithoutUrl(page: Page) {
  await page.goto("/#/deploy?cluster=prod");
  await field(page, "Image").fill(IMAGE);
  await field(page, "App name").fill("mailer");
  await field(page, "URL").selectOption("No URL");
  await field(page, "Variables").fill('# note\nexport MODE="live" # note');
  await button(page, "Deploy").click();
  await link(page, "Open the app").click();
  await row(page, /^1\D/, "Worked", "Current").waitFor();

  await button(page, "Change MODE").click();
  assert.equal(await field(page, "Value").inputValue(), "live");
  await deployChange(page);
  await waitForText(page, "mailer is unchanged");
}

await runAsUser(async (page) => {
  await submitProject(page);
  await openServices(page);
  await deployWithoutUrl(page);

  await link(page, "Clusters").click();
  await link(page, "App mailer in prod").waitFor();
  const names = await card(page, "Apps").getByRole("link", { name: /^App / }).allInnerTexts();
  assert.deepEqual(names, ["db", "migrate", "web", "mailer"]);
  await button(page, "Stop prod").click();
  await submitDialog(page, "Stop cluster");
});

// Opens the page of an app whose Pods are ready, but whose URL fails until its Service is repaired.

import { execFileSync } from "node:child_process";
import { input, runScenario } from "./harness.ts";
import { button, card, checkPage, signIn, waitForText } from "./steps.ts";

const { repair } = input as typeof input & { repair: string[] };

await runScenario(async (page) => {
  await signIn(page);
  await page.goto("/#/apps/shop/shop");
  await waitForText(card(page, "Rollout").getByRole("alert"), "responds with 503");
  await checkPage(page, "failed");

  execFileSync(input.kubectl, repair);
  await button(page, "Check again").click();
  await waitForText(card(page, "Rollout"), "the URL has answered");
});

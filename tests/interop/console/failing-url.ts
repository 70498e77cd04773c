// Opens the page of an app whose Pods are ready, but whose URL fails until its Service is repaired.

import { execFileSync } from "node:child_process";
import { input } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import { button, card, checkPage, waitForText } from "./steps.ts";

const { repair } = input as typeof input & { repair: string[] };

await runAsUser(async (page) => {
  await page.goto("/#/apps/shop/shop");
  await waitForText(card(page, "Rollout").getByRole("alert"), "responds with 503");
  await checkPage(page, "failed");

  execFileSync(input.kubectl, repair);
  await button(page, "Check again").click();
  await waitForText(card(page, "Rollout"), "the URL has answered");
});

// Opens the page of an app that has no certificate, which must give the cause.

import { input, runScenario } from "./harness.ts";
import { card, checkPage, signIn, waitForText } from "./steps.ts";

const { page: path, cause } = input as typeof input & { page: string; cause: string };

await runScenario(async (page) => {
  await signIn(page);
  await page.goto(path);
  await waitForText(card(page, "Rollout").getByRole("alert"), cause);
  await checkPage(page, "app");
});

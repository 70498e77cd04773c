// Opens the page of an app that has no certificate, which must give the cause.

import { input } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import { card, checkPage, waitForText } from "./steps.ts";

const { page: path, cause } = input as typeof input & { page: string; cause: string };

await runAsUser(async (page) => {
  await page.goto(path);
  await waitForText(card(page, "Rollout").getByRole("alert"), cause);
  await checkPage(page, "app");
});

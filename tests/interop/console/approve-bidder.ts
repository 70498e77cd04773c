// Opens the link that a bidder has printed as a QR code, and approves the bidder on the reference PDS.

import { readInput } from "../input.ts";
import { input, runScenario } from "./harness.ts";
import { button } from "./steps.ts";

const { verificationUrl } = readInput<{ verificationUrl: string }>();

await runScenario(async (page) => {
  await page.goto(verificationUrl);
  await page.locator("input[type=password]").fill(input.password);
  await button(page, "Sign in").click();
  await button(page, "Authorize").click();
  await page.getByText("You are signed in.").waitFor();
});

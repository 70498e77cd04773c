// Opens the link that `socialweb-computer login` has printed, signs in and approves the login. With the
// `link` of `socialweb-computer console`, it signs in as the operator.

import { readInput } from "../input.ts";
import { runScenario } from "./harness.ts";
import { button, heading, signIn, signInAsOperator } from "./steps.ts";

const { verificationUrl, link } = readInput<{ verificationUrl: string; link?: string }>();

await runScenario(async (page) => {
  if (link) await signInAsOperator(page, link);
  await page.goto(verificationUrl);
  if (!link) await signIn(page);
  await button(page, "Approve").click();
  await heading(page, "Login approved").waitFor();
});

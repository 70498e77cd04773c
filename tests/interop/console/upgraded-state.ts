// The operator finds the clusters and apps that an earlier release has stored.

import { input, runScenario } from "./harness.ts";
import { card, link, row, signInAsOperator } from "./steps.ts";

const { signInLink } = input as typeof input & { signInLink: string };

await runScenario(async (page) => {
  await signInAsOperator(page, signInLink);
  for (const cluster of ["shop", "notes"]) {
    await card(page, "Clusters").getByRole("link", { name: cluster, exact: true }).waitFor();
  }
  await link(page, "App notes in notes").waitFor();
  await link(page, "App db in shop").waitFor();
  await link(page, "App web in shop").click();
  await row(page, /^1\D/, "Worked").waitFor();
});

// The operator finds the clusters and apps that an earlier release has stored.

import { runAsOperator } from "./signed-in.ts";
import { card, link, row } from "./steps.ts";

await runAsOperator(async (page) => {
  for (const cluster of ["shop", "notes"]) {
    await card(page, "Clusters").getByRole("link", { name: cluster, exact: true }).waitFor();
  }
  await link(page, "App notes in notes").waitFor();
  await link(page, "App db in shop").waitFor();
  await link(page, "App web in shop").click();
  await row(page, /^1\D/, "Worked").waitFor();
});

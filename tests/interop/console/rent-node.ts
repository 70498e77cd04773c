// Vouches for a bidder, switches a cluster to the compute market, and follows the auction for its first node.

import type { Page } from "playwright-core";
import { screenshot } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import {
  IMAGE,
  button,
  card,
  checkPage,
  createCluster,
  downloadKubeconfig,
  field,
  heading,
  link,
  openTab,
  row,
  submitDialog,
  waitForText,
} from "./steps.ts";

async function withdrawAndVouch(page: Page) {
  await link(page, "Market").click();
  const bidders = card(page, "Online bidders");
  await bidders.getByRole("row", { name: /\.test.*CPU.*Mutual/ }).waitFor();
  await checkPage(page, "bidders");
  await button(bidders, /^Withdraw/).click();
  await submitDialog(page, "Withdraw");
  await waitForText(bidders, "Vouches for you");
  await button(bidders, /^Vouch for/).click();
  await submitDialog(page, "Vouch");
  await waitForText(card(page, "Your vouches"), "Mutual");
  await link(page, "Clusters").click();
}

await runAsUser(
  async (page) => {
    // Signing in has just renewed the tokens, so their loss is simulated.
    await page.route(/[.]getSession/, async (route) => {
      const session = (await (await route.fetch()).json()) as { market: object };
      await route.fulfill({ json: { ...session, market: { defaultProvider: "local", signInRequired: true } } });
    });
    await heading(page, "Sign in again to rent nodes").waitFor();
    await page.unrouteAll({ behavior: "wait" });
    await page.goto(new URL("/?renew=1", page.url()).href);
    await waitForText(page, "Sign in again to keep renting.");
    await page.reload();

    await withdrawAndVouch(page);
    await createCluster(page, "dev");
    const kubectl = await downloadKubeconfig(page);
    await openTab(page, "Market");
    await heading(page, "No rented nodes yet").waitFor();

    await field(page, "Provider").selectOption("market");
    await field(page, "Policy").fill("cheapest");
    await button(page, "Save changes").click();
    await waitForText(page, 'unknown policy "cheapest"');
    await field(page, "Policy").fill("requester-only-me");
    await button(page, "Save changes").click();
    await waitForText(page, "Settings saved.");

    await kubectl("run", "hello", `--image=${IMAGE}`, "--command", "--", "sleep", "3600");
    await row(page, "did:plc:", "Declined", "does not share an operator").first().waitFor();
    await waitForText(page, "The rental was not allowed");
    await waitForText(page.locator("main header").first(), /Rental failed|\d problems/);

    await field(page, "Policy").fill("");
    await button(page, "Save changes").click();
    await row(page, "did:plc:", "Won", "Free").waitFor();
    await waitForText(page.getByRole("list", { name: "Steps" }), "Joined");
    await checkPage(page, "market");
    await page.setViewportSize({ width: 390, height: 800 });
    await screenshot(page, "market-phone");

    await openTab(page, "Overview");
    await row(page, "Rented from bidder1.test", "1 bid").waitFor();
    await openTab(page, "Events");
    await row(page, "BidAccepted").waitFor();
    await button(page, "Stop dev").click();
    await submitDialog(page, "Stop cluster");
  },
  [/400/],
);

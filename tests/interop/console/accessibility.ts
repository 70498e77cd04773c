// Uses the console with the keyboard, in dark mode and at phone width.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { runScenario, until } from "./harness.ts";
import {
  assertFitsScreen,
  button,
  checkPage,
  createPendingPod,
  downloadKubeconfig,
  field,
  focused,
  heading,
  link,
  openTab,
  row,
  signIn,
  tabTo,
  waitForText,
} from "./steps.ts";

/** The longest valid name, with no place for a line break. */
const LONG_NAME = "long".padEnd(63, "0123456789");
const MAX_FIRST_LOAD_BYTES = 250_000;

async function createClusterWithKeyboard(page: Page) {
  await tabTo(button(page, "New cluster"));
  await page.keyboard.press("Enter");
  await focused(field(page, "Name")).waitFor();
  await page.keyboard.press("Escape");
  await focused(button(page, "New cluster")).waitFor();
  await page.keyboard.press("Space");
  await focused(field(page, "Name")).waitFor();
  await page.keyboard.type(`${LONG_NAME}\n`);
  await heading(page, LONG_NAME).waitFor();
  await focused(page.getByRole("main")).waitFor();
}

async function keepFocusDuringUpdates(page: Page) {
  const kubectl = await downloadKubeconfig(page);
  await createPendingPod(kubectl, "worker");
  await tabTo(link(page, "Workloads"));
  await page.keyboard.press("Enter");
  await tabTo(button(page, "Delete Pod worker"));
  // The new row sorts above the focused one.
  await createPendingPod(kubectl, LONG_NAME);
  await row(page, LONG_NAME).waitFor();
  await page.keyboard.press("Enter");
  await heading(page, "Delete Pod default/worker?").waitFor();
  await tabTo(button(page, "Delete"));
  // Delay the response, so that the row with the opening button is removed before the dialog closes.
  await page.route(/[.]deleteObject/, async (route) => {
    const response = await route.fetch();
    await page.locator('[aria-label="Delete Pod worker"]').waitFor({ state: "detached" });
    await route.fulfill({ response });
  });
  await page.keyboard.press("Enter");
  await row(page, "worker").waitFor({ state: "detached" });
  await focused(page.getByRole("main")).waitFor();

  await tabTo(page.getByRole("searchbox"));
  await page.keyboard.type("wb");
  await page.keyboard.press("ArrowLeft");
  await waitForText(page, "No Pods match");
  await createPendingPod(kubectl, "wb");
  await row(page, "default/wb").waitFor();
  await page.keyboard.type("e");
  assert.equal(await page.getByRole("searchbox").inputValue(), "web");
}

async function switchThemes(page: Page) {
  const isDark = async () => {
    const colour = await page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    return Number(/\d+/.exec(colour)?.[0]) < 128;
  };
  await openTab(page, "Overview");
  await waitForText(page, "No node can be added");
  assert(!(await isDark()));
  await page.emulateMedia({ colorScheme: "dark" });
  await until("the dark theme", isDark);
  await button(page, /^Account/).click();
  await checkPage(page, "dark");
  await button(page, "Light").click();
  await page.reload();
  await heading(page, LONG_NAME).waitFor();
  assert(!(await isDark()));
}

async function visitAllPagesOnPhone(page: Page) {
  await page.setViewportSize({ width: 360, height: 740 });
  const titles = await page.getByRole("navigation", { name: "Cluster" }).getByRole("link").allTextContents();
  assert(titles.includes("Overview"));
  // This server has no scheduled backups.
  assert(!titles.includes("Backups"));
  for (const title of titles) {
    await openTab(page, title);
    await assertFitsScreen(page, title.toLowerCase());
  }
  await link(page, "Clusters").click();
  await button(page, `Delete ${LONG_NAME}`).click();
  await page.getByRole("dialog").waitFor();
  await assertFitsScreen(page, "dialog");
  await page.keyboard.press("Escape");
  await link(page, "Deploy an image").click();
  await page.getByText("More settings").click();
  await assertFitsScreen(page, "deploy");
  await page.context().clearCookies();
  await focused(field(page, "Handle")).waitFor();
  await assertFitsScreen(page, "sign-in");
}

/** Counts the bytes on the wire, with headers, of the page and of all that it loads. */
async function measureFirstLoad(page: Page) {
  const devTools = await page.context().newCDPSession(page);
  await devTools.send("Network.clearBrowserCache");
  await devTools.detach();
  await page.reload();
  await heading(page, "Deploy an image").waitFor();
  const bytes = await page.evaluate(() =>
    performance
      .getEntries()
      .filter((entry) => entry instanceof PerformanceResourceTiming)
      .reduce((sum, { transferSize, encodedBodySize }) => sum + Math.max(transferSize, encodedBodySize), 0),
  );
  console.log(`the first load has ${bytes} bytes`);
  assert(bytes > 50_000 && bytes <= MAX_FIRST_LOAD_BYTES, `the first load has ${bytes} bytes`);
}

await runScenario(async (page) => {
  await heading(page, "Sign in").waitFor();
  await checkPage(page, "sign-in");
  await signIn(page);
  await measureFirstLoad(page);
  await checkPage(page, "home");
  await createClusterWithKeyboard(page);
  await keepFocusDuringUpdates(page);
  await switchThemes(page);
  await visitAllPagesOnPhone(page);
});

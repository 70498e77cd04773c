// Rents a VM, and runs commands in its terminal over WebRTC and over the relay.
//
// Prints the session descriptions, and both parties' records while the terminal is open, for the caller to inspect.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { readInput } from "../input.ts";
import { runScenario, screenshot, until } from "./harness.ts";
import { button, checkPage, field, heading, link, openTab, row, signIn, submitDialog, waitForText } from "./steps.ts";

const { pdsUrl, repositories, memory, disk, secret, readyTimeoutSeconds } = readInput<{
  pdsUrl: string;
  /** The DIDs of the tenant and the bidder. */
  repositories: string[];
  memory: string;
  disk: string;
  readyTimeoutSeconds: number;
  secret: { path: string; value: string };
}>();

async function readRecords(): Promise<unknown[]> {
  async function query<T>(method: string, parameters: Record<string, string>): Promise<T> {
    const query = new URLSearchParams(parameters).toString();
    const response = await fetch(new URL(`/xrpc/com.atproto.repo.${method}?${query}`, pdsUrl));
    assert.equal(response.status, 200);
    return (await response.json()) as T;
  }
  const all: unknown[] = [];
  for (const repo of repositories) {
    for (const collection of (await query<{ collections: string[] }>("describeRepo", { repo })).collections) {
      const { records } = await query<{ records: unknown[] }>("listRecords", { repo, collection, limit: "100" });
      assert(records.length < 100, `${collection} has a second page`);
      all.push(...records);
    }
  }
  return all;
}

async function run(page: Page, command: string, expected: string): Promise<void> {
  await page.keyboard.insertText(command);
  await page.keyboard.press("Enter");
  await waitForText(page.locator(".xterm-rows"), expected);
}

async function openRentDialog(page: Page, name: string): Promise<void> {
  await link(page, "VMs").click();
  await button(page, "Rent a VM").click();
  await field(page, "Name").fill(name);
  await field(page, "Memory").fill(memory);
  await field(page, "Disk").fill(disk);
}

await runScenario(
  async (page) => {
    const descriptions: string[] = [];
    let dropCandidates = false;
    let hasLoadedXterm = false;
    page.on("request", (request) => (hasLoadedXterm ||= request.url().includes("xterm")));
    // The form has no fields for secrets, or for the time that an emulated VM needs to boot.
    await page.route(/[.]requestVm/, (route) => {
      const { request } = route.request().postDataJSON() as { request: object };
      return route.continue({ postData: { request: { ...request, readyTimeoutSeconds }, secrets: [secret] } });
    });
    await page.routeWebSocket(/openTerminal/, (browser) => {
      const gateway = browser.connectToServer();
      const inspect = (message: string | Buffer) => {
        const { sdp } = typeof message === "string" ? (JSON.parse(message) as { sdp?: string }) : {};
        if (!sdp) return message;
        descriptions.push(sdp);
        // Without candidates, ICE fails as it does behind a firewall.
        const usable = dropCandidates ? sdp.replace(/^a=candidate:.*\r\n/gm, "") : sdp;
        return JSON.stringify({ ...(JSON.parse(message as string) as object), sdp: usable });
      };
      browser.onMessage((message) => gateway.send(inspect(message)));
      gateway.onMessage((message) => browser.send(inspect(message)));
    });
    await signIn(page);
    // On a loaded machine, Auto could fall back before the VM has responded to ICE.
    await page.evaluate('localStorage.setItem("terminal-transport", "WebRTC")');

    await openRentDialog(page, "Not a label");
    await button(page, "Rent VM").click();
    await page.getByRole("dialog").getByRole("alert").waitFor();
    await field(page, "Name").fill("box");
    await checkPage(page, "rent");
    await submitDialog(page, "Rent VM");
    const steps = page.getByRole("list", { name: "Steps" });
    await steps.getByText("Ready").waitFor({ timeout: readyTimeoutSeconds * 1000 });
    await row(page, "SSH", "iroh://").waitFor();
    await waitForText(page, "socialweb vm ssh ");
    await row(page, "terminal", "WebRTC sha-256").waitFor();
    const hostKey = await row(page, "SHA256:").locator("code").last().innerText();
    await checkPage(page, "overview");
    assert(!hasLoadedXterm);

    await openTab(page, "Terminal");
    await waitForText(page, "Connected by WebRTC");
    await run(page, "cat /etc/ssh/ssh_host_ed25519_key.pub", hostKey);
    await run(page, `cat ${secret.path}; echo`, secret.value);
    await run(page, "echo $$ > /run/shell; printf '\\033[38;2;255;128;0muid %s\\033[m\\n' $(id -u)", "uid 0");
    // xterm.js sets 24-bit colours and its layout with styles that the CSP would block.
    const coloured = JSON.stringify(".xterm-rows span[style*=color]");
    const style = await page.evaluate(
      `(({ color, display }) => [color, display])(getComputedStyle(document.querySelector(${coloured})))`,
    );
    assert.deepEqual(style, ["rgb(255, 128, 0)", "inline-block"]);
    await screenshot(page, "terminal");

    // The page keeps its first connection open, so only the gateway's event can end that shell.
    await page.evaluate("RTCPeerConnection.prototype.close = () => {}; undefined");
    dropCandidates = true;
    await button(page, "Auto").click();
    await waitForText(page, "Connected by relay");
    await run(
      page,
      "while [ -e /proc/$(cat /run/shell) ]; do sleep 1; done; echo first shell $((6 * 7))",
      "first shell 42",
    );
    await run(page, "seq 15000; echo done $((6 * 7))", "done 42");
    await page.setViewportSize({ width: 390, height: 800 });
    await until(
      "the terminal to shrink",
      async () => ((await page.locator(".xterm-screen").boundingBox())?.width ?? 0) < 390,
    );
    await run(page, "[ $(stty size | cut -d' ' -f2) -lt 60 ] && echo narrow $((6 * 7))", "narrow 42");
    await screenshot(page, "terminal-phone");
    await page.setViewportSize({ width: 1280, height: 800 });
    await page.keyboard.type("exit 3\n");
    await waitForText(page, "The shell exited with status 3.");
    const records = await readRecords();

    await button(page, "Release").click();
    await submitDialog(page, "Release VM");
    await heading(page, "The rental has ended").waitFor();

    // No bidder has this many CPUs, so no second VM boots.
    await openRentDialog(page, "plain");
    await field(page, "CPUs").fill("64");
    await field(page, "Serve a terminal to the browser").uncheck();
    await submitDialog(page, "Rent VM");
    await openTab(page, "Terminal");
    await heading(page, "This VM was rented without a terminal").waitFor();
    await link(page, "VMs").click();
    await row(page, "box", "Released").waitFor();
    await checkPage(page, "list");
    console.log(JSON.stringify({ descriptions, records }));
  },
  [/400/],
);

// Runs a console scenario in headless Chromium. Script errors, CSP violations and external requests fail the scenario.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { type BrowserContext, type Page, chromium } from "playwright-core";
import { OFFLINE_FLAGS, findChromium } from "../chromium.ts";
import { readInput } from "../input.ts";

interface Input {
  /** The gateway's origin. */
  origin: string;
  pds: "local" | "reference";
  handle: string;
  password: string;
  kubectl: string;
  /** A temporary directory for kubeconfigs. */
  directory: string;
  /** The program and the arguments that take a backup, if the server has scheduled backups. */
  backupCommand: string[];
  /** The path prefix of the scenario's screenshots. */
  screenshots: string;
  /** Hosts besides loopback that the browser may contact. */
  hosts?: string[];
  /** The browser's home directory, whose NSS database has further trusted CAs. */
  home?: string;
  /** Device pixels per CSS pixel. */
  scale?: number;
}

export const input = readInput<Input>();

/** Long enough to boot an emulated node on a loaded machine. */
export const TIMEOUT_MS = 180_000;
const POLL_INTERVAL_MS = 200;

const ALLOWED_HOSTS = ["localhost", "*.localhost", "127.0.0.1", ...(input.hosts ?? [])];

const CHROMIUM_FLAGS = [
  ...OFFLINE_FLAGS,
  // WebRTC then announces no local address with multicast DNS.
  "--force-webrtc-ip-handling-policy=default_public_interface_only",
  "--webrtc-ip-handling-policy=default_public_interface_only",
  `--host-resolver-rules=MAP * ~NOTFOUND, ${ALLOWED_HOSTS.map((host) => `EXCLUDE ${host}`).join(", ")}`,
];

/** Chromium logs every failed request, including the 401 that tells the console to show the sign-in page. */
const SIGNED_OUT_MESSAGE = /Failed to load resource: .* status of 401/;

/** Without HTTPS, the operator's console has a name of its own on the gateway's port. */
const OPERATOR_HOST = /^http:\/\/console-\w+\.localhost/;

function recordProblems(context: BrowserContext): string[] {
  const problems: string[] = [];
  const isGateway = (url = "") => url.replace(OPERATOR_HOST, "http://127.0.0.1").startsWith(`${input.origin}/`);
  context.on("weberror", (error) => {
    if (isGateway(error.page()?.url())) problems.push(String(error.error().stack));
  });
  // Chromium reports CSP violations as console errors.
  context.on("console", (message) => {
    if (message.type() === "error" && isGateway(message.page()?.url()))
      problems.push(`${message.text()} at ${message.location().url}`);
  });
  context.on("request", (request) => {
    const { protocol, hostname } = new URL(request.url());
    if (protocol.startsWith("http") && !ALLOWED_HOSTS.includes(hostname) && !hostname.endsWith(".localhost"))
      problems.push(`external request to ${request.url()}`);
  });
  return problems;
}

/** Opens the console and runs `scenario`. `expectedErrors` match the console errors that it causes on purpose. */
export async function runScenario(scenario: (page: Page) => Promise<void>, expectedErrors: RegExp[] = []) {
  const browser = await chromium.launch({
    executablePath: findChromium(),
    args: CHROMIUM_FLAGS,
    env: { ...process.env, HOME: input.home ?? process.env.HOME },
    timeout: TIMEOUT_MS,
  });
  const context = await browser.newContext({
    baseURL: input.origin,
    viewport: { width: 1280, height: 800 },
    deviceScaleFactor: input.scale,
    locale: "en-US",
    reducedMotion: "reduce",
  });
  context.setDefaultTimeout(TIMEOUT_MS);
  const problems = recordProblems(context);
  const page = await context.newPage();
  try {
    const response = await page.goto("/");
    const policy = response?.headers()["content-security-policy"] ?? "";
    assert.match(policy, /default-src 'none'/);
    assert.doesNotMatch(policy, /unsafe-/);
    await scenario(page);
    const allowed = [SIGNED_OUT_MESSAGE, ...expectedErrors];
    assert.deepEqual(
      problems.filter((problem) => !allowed.some((pattern) => pattern.test(problem))),
      [],
    );
  } catch (error) {
    console.error(page.url(), await page.locator("body").innerText().catch(String), problems);
    await screenshot(page, "failure").catch(console.error);
    throw error;
  } finally {
    await browser.close();
  }
}

/** Opens a page that shares no cookie with `page`. Its errors do not fail the scenario. */
export async function openOtherBrowser(page: Page): Promise<Page> {
  const browser = page.context().browser() ?? assert.fail("the browser has closed");
  const context = await browser.newContext({ baseURL: input.origin });
  context.setDefaultTimeout(TIMEOUT_MS);
  return context.newPage();
}

export async function screenshot(page: Page, name: string): Promise<void> {
  // Hiding the caret would inject an inline style, which the CSP forbids.
  await page.screenshot({ path: `${input.screenshots}-${name}.png`, fullPage: true, caret: "initial" });
}

export async function until(description: string, condition: () => Promise<boolean>): Promise<void> {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting for ${description}`);
    await sleep(POLL_INTERVAL_MS);
  }
}

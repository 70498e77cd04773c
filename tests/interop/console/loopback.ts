// Another port of the host, a tenant's page and a rebound DNS name get nothing of the operator's session. The operator
// opens a private site, and a stranger learns why it does not open.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { promisify } from "node:util";
import type { Page } from "playwright-core";
import { TIMEOUT_MS, input, openOtherBrowser, runScenario, until } from "./harness.ts";
import { assertFitsScreen, checkPage, heading, link, signInAsOperator, waitForText } from "./steps.ts";

const { signInLink, publicSite, privateSite } = input as typeof input &
  Record<"signInLink" | "publicSite" | "privateSite", string>;

const consoleUrl = new URL(signInLink);
const METHODS = "/xrpc/computer.socialweb.gateway";
const OTHER_UID = 65534;
const WATCH_PATH = "/k8s/blog/api/v1/pods?watch=true";

/** Checks that the script of the open page has no session key, and can neither call the API nor open a WebSocket. */
async function expectNoAccess(page: Page) {
  assert.equal(await page.evaluate(() => localStorage.length), 0);
  const url = `${consoleUrl.origin}${METHODS}.deleteSession`;
  const session = await page.context().newCDPSession(page);
  await session.send("Network.enable");
  // The resource policy keeps the response even from the debugger's ordinary events.
  const statuses = new Map<string, number>();
  let callId = "";
  session.on("Network.responseReceivedExtraInfo", ({ requestId, statusCode }) => statuses.set(requestId, statusCode));
  session.on("Network.requestWillBeSent", ({ requestId, request }) => {
    if (request.url === url) callId = requestId;
  });
  await page.evaluate(
    (target) => fetch(target, { method: "POST", mode: "no-cors", credentials: "include" }).then(String, String),
    url,
  );
  await until("the response", () => Promise.resolve(statuses.has(callId)));
  assert.equal(statuses.get(callId), 403);
  const opens = (target: string) =>
    new Promise((resolve) => {
      const socket = new WebSocket(target);
      socket.onopen = () => resolve(true);
      socket.onerror = () => resolve(false);
    });
  assert.equal(await page.evaluate(opens, consoleUrl.origin.replace("http", "ws") + WATCH_PATH), false);
}

/** A listener of another user, or a tenant's LoadBalancer, receives the cookies of a host name. */
async function captureCookie(page: Page, hostname: string) {
  let cookie = "";
  const server = createServer((request, response) => {
    cookie = request.headers.cookie ?? "";
    response.setHeader("content-type", "text/html").end('<link rel="icon" href="data:,">');
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  await page.goto(`http://${hostname}:${(server.address() as AddressInfo).port}/`);
  server.close();
  return cookie;
}

async function replayCookie(page: Page) {
  const cookie = await captureCookie(page, consoleUrl.hostname);
  assert.match(cookie, /socialweb-session-/);
  await expectNoAccess(page);

  const headers = { cookie, origin: input.origin, connection: "close" };
  for (const [method, path] of [
    ["GET", `${METHODS}.getSession`],
    ["GET", `${METHODS}.exportCluster?name=blog`],
    ["GET", WATCH_PATH],
    ["POST", `${METHODS}.deleteSession`],
  ]) {
    assert.equal((await fetch(input.origin + path, { method, headers })).status, 401, path);
  }
  return cookie;
}

/** Only root can send a request as another user. */
async function replayVisitorCookie(page: Page) {
  const { host, hostname, port } = new URL(privateSite);
  const cookie = await captureCookie(page, hostname);
  const statusAs = async (uid?: number) => {
    const args = ["-q", "-sI", "--noproxy", "*", "-H", `host: ${host}`, "-b", cookie, `http://127.0.0.1:${port}/`];
    const { stdout } = await promisify(execFile)("curl", args, { uid, cwd: "/", timeout: TIMEOUT_MS });
    return stdout.split(" ")[1];
  };
  assert.equal(await statusAs(), "200");
  if (process.getuid?.() === 0) assert.equal(await statusAs(OTHER_UID), "401");
}

async function visitAsStranger(page: Page, cookie: string) {
  const stranger = await openOtherBrowser(page);
  await stranger.goto(privateSite, { waitUntil: "commit" });
  await heading(stranger, "This site is private").waitFor();
  await waitForText(stranger, new URL(privateSite).hostname);
  await checkPage(stranger, "private");
  await stranger.setViewportSize({ width: 360, height: 740 });
  await stranger.emulateMedia({ colorScheme: "dark" });
  await assertFitsScreen(stranger, "private");
  await link(stranger, "Sign in").click();
  await waitForText(stranger, "Then reload this page");
  await checkPage(stranger, "sign-in");

  const [name, value] = cookie.split("=");
  await stranger.context().addCookies([{ name, value, url: consoleUrl.origin }]);
  await stranger.goto(privateSite, { waitUntil: "commit" });
  await heading(stranger, "Sign in").waitFor();
  await stranger.context().close();
}

/** A new watch sends the existing Pods at once. An error would be a text message. */
async function watchWithKey(page: Page) {
  const [consoleSocket] = await Promise.all([page.waitForEvent("websocket"), page.goto("/#/clusters/blog/logs")]);
  const key = new URL(consoleSocket.url()).searchParams.get("sessionKey") ?? assert.fail("the socket has no key");
  const firstMessageType = (target: string) =>
    new Promise((resolve) => (new WebSocket(target).onmessage = ({ data }) => resolve(typeof data)));
  const url = consoleUrl.origin.replace("http", "ws") + WATCH_PATH;
  assert.equal(await page.evaluate(firstMessageType, `${url}&sessionKey=${key}`), "object");
  assert.equal(await page.evaluate(firstMessageType, url), "string");
}

await runScenario(async (page) => {
  await signInAsOperator(page, signInLink);
  await checkPage(page, "home");
  const other = await page.context().newPage();
  const cookie = await replayCookie(other);

  await other.goto(publicSite);
  await expectNoAccess(other);

  const rebound = `http://rebound.localhost:${new URL(input.origin).port}`;
  assert.equal((await other.goto(rebound))?.status(), 421);

  await visitAsStranger(page, cookie);
  await other.goto(`${privateSite}/?from=operator`, { waitUntil: "commit" });
  await waitForText(other, "the page of notes");
  assert.equal(other.url(), `${privateSite}/?from=operator`);
  await replayVisitorCookie(other);
  await other.close();

  await watchWithKey(page);
});

// Runs a small shop on the gateway of `dev up`, and takes the manual's screenshots of its app and its cluster.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { TIMEOUT_MS, input, until } from "./harness.ts";
import { runAsUser } from "./signed-in.ts";
import { card, checkPage, fetchPage, link, row, waitForText } from "./steps.ts";

const { program, image } = input as typeof input & { program: string; image: string };

const PATHS = ["/", "/products/", "/products/teapot/", "/cart/", "/products/kettle/", "/checkout/", "/orders/"];
/** Serves a page at each path. BusyBox logs a request and its status on separate lines, which awk joins. */
const SERVER = `
  for path in ${PATHS.join(" ")}; do mkdir -p /data$path; echo $path > /data$path/index.html; done
  trap exit TERM
  httpd -f -vv -p $PORT -h /data 2>&1 | awk -F: '
    /url:/ { path = $NF }
    /response:/ { print strftime("%FT%TZ"), $NF, path; fflush() }' &
  wait`;

async function cli(line: string, ...args: string[]): Promise<string> {
  const env = {
    HOME: input.directory,
    XDG_CONFIG_HOME: join(input.directory, "config"),
    SOCIALWEB_GATEWAY: input.origin,
  };
  const { stdout } = await promisify(execFile)(program, [...line.split(" "), ...args], { env, timeout: TIMEOUT_MS });
  return stdout.trim();
}

async function release(reference: string, flags = ""): Promise<URL> {
  await cli("registry push", image, reference);
  const line = `deploy ${reference} --from registry --cluster shop --port 8080 ${flags}`;
  return new URL(await cli(line.trim(), "--", "sh", "-c", SERVER));
}

/** Requests the shop's pages until `end` settles. */
async function browse(shop: URL, pauseMs: number, end: Promise<unknown>): Promise<void> {
  let isDone = false;
  async function sendRequests() {
    for (let count = 0; !isDone; count++) {
      const path = PATHS[count % PATHS.length] ?? "/";
      assert.equal(await fetchPage(new URL(path, shop)), `${path}\n`);
      await sleep(pauseMs);
    }
  }
  await Promise.all([sendRequests(), end.finally(() => (isDone = true))]);
}

/** The gateway has capacity for one node, so the cluster rents the others. */
async function runShop(): Promise<void> {
  await cli("cluster create shop --node-provider local-first --pods-per-node 2 --sleep-after 15m");
  // The schedule fills the five minutes that the charts show.
  const startMs = Date.now();
  const second = (offset: number) => sleep(Math.max(0, startMs + offset * 1000 - Date.now()));

  const shop = await release("shop:1.0.0", "--short-name shop --volume /data:1Gi");
  await browse(shop, 800, second(45));
  await release("shop:1.1.0", "--env CURRENCY=EUR --secret SESSION_KEY=sample");
  await browse(shop, 450, second(75));
  await release("shop:1.1.1");
  await browse(shop, 900, second(100));

  await cli("cluster sleep shop");
  await second(130);
  await cli("cluster wake shop");
  await release("shop:1.2.0");
  await browse(shop, 600, second(170));
  await browse(shop, 350, Promise.all([release("search:2.3.0", "--short-name search --replicas 3"), second(210)]));
  await browse(shop, 200, Promise.all([release("media:0.9.2", "--short-name media --replicas 2"), second(250)]));
  await browse(shop, 280, second(270));
}

await runAsUser(async (page) => {
  await runShop();

  await link(page, "App shop in shop").click();
  await waitForText(card(page, "Rollout"), "the URL has answered");
  await row(page, "shop:1.2.0", "Current").waitFor();
  await waitForText(page.getByRole("log"), "200 /cart/");
  await page.locator("canvas").waitFor();
  await page.mouse.move(0, 0);
  await checkPage(page, "app");

  await link(page, "Cluster").click();
  await row(page, "Ready", "Local").waitFor();
  await until("two rented nodes", async () => (await row(page, "Ready", "Rented from bidder").count()) === 2);
  await page.mouse.move(0, 0);
  await checkPage(page, "cluster");
});

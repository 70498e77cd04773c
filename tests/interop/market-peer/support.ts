// JSON over HTTP, polling and hashing for the peer's roles.

import { createHash } from "node:crypto";
import { once } from "node:events";
import { type IncomingMessage, createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** Covers the boot of an emulated VM. The test has shorter timeouts of its own. */
const WAIT_TIMEOUT_MS = 20 * 60_000;
const POLL_INTERVAL_MS = 50;

export type Fields = Record<string, unknown>;

/** The checks that the other party has failed. A test ends by requiring that there are none. */
export const faults: string[] = [];

/** Records a fault, and prints it so that a test that times out shows it. */
export function reportFault(error: unknown): void {
  faults.push(String(error));
  console.log(`fault: ${String(error)}`);
}

export const sha256 = (data: string | Uint8Array) => createHash("sha256").update(data).digest();

export const hexHash = (data: string, digits: number) => sha256(data).toString("hex").slice(0, digits);

/** Polls until `probe` returns a value. */
export async function until<T>(what: string, probe: () => T | undefined | Promise<T | undefined>): Promise<T> {
  console.log(`waiting for ${what}`);
  for (const deadline = Date.now() + WAIT_TIMEOUT_MS; Date.now() < deadline; await sleep(POLL_INTERVAL_MS)) {
    const value = await probe();
    if (value !== undefined) return value;
  }
  throw new Error(`timed out waiting for ${what}`);
}

/** An HTTP error, either received or to be sent. */
export class HttpError extends Error {
  readonly status: number;
  readonly code: string;

  constructor(status: number, code: string, detail = "") {
    super(`${status} ${code} ${detail}`);
    this.status = status;
    this.code = code;
  }
}

/** Sends a GET request, or a POST request if there is a body. Like an ordinary client, it knows only HTTP and HTTPS. */
export async function fetchJson<T>(url: string, body?: unknown, token?: string): Promise<T> {
  const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
  const init = body === undefined ? { headers } : { headers, method: "POST", body: JSON.stringify(body) };
  const response = await fetch(url, init).catch((cause: Error) => {
    throw new Error(`cannot fetch ${url}: ${String(cause.cause)}`);
  });
  const content = await response.text();
  if (response.ok) return JSON.parse(content || "{}") as T;
  throw new HttpError(response.status, /"error": ?"(\w+)"/.exec(content)?.[1] ?? "", `${url}: ${content}`);
}

export interface Request {
  /** The part of the path that follows the route. */
  rest: string;
  bearer: string;
  body: Fields;
}

/** Maps the start of a path to its handler, which returns the JSON response. */
export type Routes = Record<string, (request: Request) => unknown>;

/** Serves `routes` on a free loopback port, and returns it. An exception other than an `HttpError` is a fault. */
export async function serve(routes: Routes): Promise<number> {
  const respond = async (message: IncomingMessage): Promise<[number, unknown]> => {
    const path = message.url ?? "";
    const route = Object.keys(routes).find((prefix) => path.startsWith(prefix));
    try {
      if (!route) throw new HttpError(404, "NotFound");
      const body = JSON.parse((await text(message)) || "{}") as Fields;
      const bearer = /^Bearer (.+)$/.exec(message.headers.authorization ?? "")?.[1] ?? "";
      const output = await routes[route]({ rest: path.slice(route.length), bearer, body });
      return [route.endsWith(".submitAccept") ? 202 : 200, output ?? { ok: true }];
    } catch (error) {
      if (error instanceof HttpError) return [error.status, { error: error.code, message: error.message }];
      reportFault(`${path}: ${String(error)}`);
      return [400, { error: "InvalidRequest", message: String(error) }];
    }
  };
  const server = createServer((message, response) => {
    void respond(message).then(([status, body]) => {
      response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return (server.address() as AddressInfo).port;
}

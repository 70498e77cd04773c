// Sends requests to the gateway and tracks whether it is reachable.

import { inSelectedAccount } from "./selection";
import { headersWithKey, publicOrigin } from "./session-key";

const REQUEST_TIMEOUT_MS = 90_000;
export const NO_TIMEOUT = Infinity;
/** The start of a Kubernetes error. It names the object, which the page already shows. */
const FORBIDDEN_PREFIX = /^\S+ "[^"]*" is forbidden: /;

export class NetworkError extends Error {
  constructor() {
    super("The server cannot be reached. Check your connection and try again.");
  }
}

export class ResponseError extends Error {
  /** `code` is the name of the XRPC error. `reason` distinguishes some errors with the same name. */
  constructor(
    message: string,
    readonly code?: string,
    readonly reason?: string,
  ) {
    super(message);
  }
}

interface ErrorBody {
  error?: string;
  message?: string;
  /** Present if `message` ends with commands or flags. */
  consoleMessage?: string;
  reason?: string;
}

interface Connection {
  offline: boolean;
  onSessionEnded?: (denial?: string) => void;
  /** Called if this page has the name of the operator's console in an earlier process of the server. */
  onServerRestarted?: () => void;
}

export const connection: Connection = { offline: false };

export type Query = Record<string, string | number | boolean | undefined>;

export function withQuery(path: string, query: Query): string {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined) parameters.set(name, String(value));
  }
  return parameters.size > 0 ? `${path}?${parameters.toString()}` : path;
}

/** Sends a request. For an error response, throws the message of its XRPC error or Kubernetes Status. */
export async function send(url: string, init: RequestInit, timeoutMs = REQUEST_TIMEOUT_MS): Promise<Response> {
  const signals = init.signal ? [init.signal] : [];
  if (timeoutMs !== NO_TIMEOUT) signals.push(AbortSignal.timeout(timeoutMs));
  const signal = AbortSignal.any(signals);
  const headers = headersWithKey(init.headers);
  const response = await fetch(inSelectedAccount(url), { ...init, headers, signal, cache: "no-store" }).catch(() => {
    init.signal?.throwIfAborted();
    connection.offline = true;
    throw new NetworkError();
  });
  connection.offline = false;
  if (response.ok) return response;
  // An error page from a reverse proxy is not JSON.
  const body = (await response.json().catch(() => ({}))) as ErrorBody;
  const message = (body.consoleMessage ?? body.message)?.replace(FORBIDDEN_PREFIX, "");
  if (response.status === 401) connection.onSessionEnded?.();
  else if (body.error === "IdentityRevoked") connection.onSessionEnded?.(message);
  else if (body.error === "InvalidHost" && location.origin !== publicOrigin) connection.onServerRestarted?.();
  throw new ResponseError(message ?? `The server responded with status ${response.status}.`, body.error, body.reason);
}

export async function getJson<T>(url: string, signal?: AbortSignal): Promise<T> {
  const response = await send(url, { signal });
  return (await response.json()) as T;
}

export async function postJson<T>(url: string, input: object, timeoutMs?: number): Promise<T> {
  const headers = { "content-type": "application/json" };
  const response = await send(url, { method: "POST", headers, body: JSON.stringify(input) }, timeoutMs);
  return (await response.json()) as T;
}

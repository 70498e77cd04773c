// The ways to sign in, and the page that opens afterwards.

import { GATEWAY } from "./gateway";
import { getJson, postJson, withQuery } from "./http";
import { sessionKey } from "./session-key";

/** The API refuses requests that another site starts. A link with `?return=` must not start them for it. */
const API_PATH = /^\/(xrpc|k8s|v2|keys)(\/|$)/;
const VISITOR_PATH = "/access/authorize";

export interface SignInDescription {
  issuers: { name: string; label: string }[];
  /** Whether the operator admits any atproto account. */
  atproto: boolean;
  /** The origin of the operator's session, unless that is the public one. */
  operatorOrigin?: string;
  /** The explanation of an issuer's error code. */
  errorMessage?: string;
}

export const describeSignIn = (error?: string) =>
  getJson<SignInDescription>(withQuery(`${GATEWAY}.describeSignIn`, { error }));

/** Sends the browser to the page at which the user signs in. It comes back to the current page. */
export async function startSignIn(account: { handle: string } | { issuer: string }): Promise<void> {
  const returnTo = location.pathname + location.search + location.hash;
  const { url } = await postJson<{ url: string }>("/oauth/login", { ...account, returnTo });
  location.assign(url);
}

/** Spends the operator's link, and loads the console with the new session. */
export async function signInByLink(link: string): Promise<void> {
  const { url } = await postJson<{ url: string }>("/oauth/login", { link });
  history.replaceState(null, "", url);
  location.reload();
}

/** Returns the URL of the parameter `return`, unless that is missing or is not a page of this origin. */
export function returnUrl(): string | undefined {
  const path = new URLSearchParams(location.search).get("return");
  if (!path?.startsWith("/")) return undefined;
  try {
    const url = new URL(path, location.origin);
    return url.origin === location.origin && !API_PATH.test(url.pathname) ? url.href : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Leaves the console for the path in `?return=`, and then never resolves. The callback cannot redirect there itself,
 * because a browser withholds the session cookie from every redirect of a navigation that another site has started.
 */
export async function followReturnPath(): Promise<void> {
  const url = returnUrl();
  if (url === undefined) return;
  // A navigation cannot present the session key, so the gateway returns a URL that needs none.
  const needsKey = sessionKey() !== undefined && isVisit(url);
  const destination = needsKey ? (await getJson<{ url: string }>(url)).url : url;
  return new Promise(() => location.replace(destination));
}

/** Whether a URL of the gateway continues to a private site. */
export function isVisit(url: string): boolean {
  return new URL(url).pathname === VISITOR_PATH;
}

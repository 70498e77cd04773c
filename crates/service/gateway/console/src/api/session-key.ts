// The secrets that the gateway passes in the URL's fragment. Loading this module removes them from the address.
//
// Without HTTPS, a session's cookie lacks the end of its token, the session key. Other ports of the host get the
// cookie, but cannot read this origin's storage.

import { preferences } from "../core/storage";

const STORAGE_NAME = "sessionKey";
const SECRET_FRAGMENT = /^#(session-key|sign-in)=([\w-]*);?(.*)$/;

const [, kind, secret, route] = SECRET_FRAGMENT.exec(location.hash) ?? [];
if (kind) history.replaceState(null, "", location.pathname + location.search + (route ? `#${route}` : ""));

/** The secret of the operator's link, if the page was opened with one. */
export const linkSecret = kind === "sign-in" ? secret : undefined;

/** Serves this page if the storage is disabled. */
const receivedKey = kind === "session-key" ? secret : undefined;
if (receivedKey) preferences.set(STORAGE_NAME, receivedKey);

/** The origin for programs and for other accounts. Without HTTPS, the operator's console has a name of its own. */
export const publicOrigin = location.origin.replace(/^http:\/\/console-\w+\.localhost/, "http://127.0.0.1");

// A link that is pasted into an open tab changes only the fragment.
window.addEventListener("hashchange", (event) => {
  if (!SECRET_FRAGMENT.test(location.hash)) return;
  event.stopImmediatePropagation();
  location.reload();
});

/** Reads the storage each time, because another tab may have signed in again. */
export function sessionKey(): string | undefined {
  return location.protocol === "http:" ? (preferences.get(STORAGE_NAME) ?? receivedKey) : undefined;
}

export function headersWithKey(init?: HeadersInit): Headers {
  const headers = new Headers(init);
  const key = sessionKey();
  if (key) headers.set("socialweb-session-key", key);
  return headers;
}

/** Adds the key to the path of a WebSocket, which cannot have a header. */
function pathWithKey(path: string): string {
  const key = sessionKey();
  return key ? `${path}${path.includes("?") ? "&" : "?"}sessionKey=${key}` : path;
}

export function connectSocket(path: string): WebSocket {
  return new WebSocket(location.origin.replace(/^http/, "ws") + pathWithKey(path));
}

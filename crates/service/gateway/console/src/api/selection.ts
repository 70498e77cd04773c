// The account that this browser tab uses. The URL names it, as in `/?account=did:plc:abc#/clusters/shop`.
//
// It is in the query, so every link to a fragment keeps it, and a link to another account loads the console anew.

const PARAMETER = "account";

/** It never changes once it is set, even if another tab signs in as someone else. */
let account = new URLSearchParams(location.search).get(PARAMETER) || undefined;

/** The owner's DID if the account is not the user's own. It is known before any page is shown. */
export let selectedOwner: string | undefined;

/** Returns a URL of the console for the account `did`, or for that of the user who opens it. */
export function accountUrl(did: string | undefined, page: string): string {
  const url = new URL(page, location.origin);
  if (did) url.searchParams.set(PARAMETER, did);
  else url.searchParams.delete(PARAMETER);
  url.search = url.search.replaceAll("%3A", ":");
  return url.href;
}

/** Records the signed-in user. A URL that names no account gets theirs. */
export function setUser(did: string): void {
  if (!account) {
    account = did;
    history.replaceState(null, "", accountUrl(did, location.href));
  }
  selectedOwner = account === did ? undefined : account;
}

/** Lets the page open in the account of the next user who signs in. */
export function removeAccountFromUrl(): void {
  history.replaceState(null, "", accountUrl(undefined, location.href));
}

/** Leaves for `page`, which is a path of the gateway, or a cluster's URL that the gateway has checked. */
export function openInAccount(did: string, page = "/"): void {
  if (/^https?:/.test(page)) location.replace(page);
  else if (new URL(page, location.origin).pathname === "/") location.replace(accountUrl(did, page));
  else location.replace(`/?return=${encodeURIComponent(page)}`);
}

/** Makes a request to the gateway act on the URL's account. */
export function inSelectedAccount(path: string): string {
  if (!account) return path;
  return `${path}${path.includes("?") ? "&" : "?"}${PARAMETER}=${encodeURIComponent(account)}`;
}

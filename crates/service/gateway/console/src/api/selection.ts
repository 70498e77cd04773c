// The account that this browser tab uses: the user's own, or one in which they are a member.

import { drafts } from "../core/storage";

const KEY = "account";

/** The owner's DID, or undefined for the user's own account. It changes only with a reload. */
export const selectedOwner = drafts.get(KEY) || undefined;

/** Reloads the console on its home page or on `path`, so that nothing of the previous account stays. */
export function selectOwner(did?: string, path?: string): void {
  drafts.clear();
  if (did) drafts.set(KEY, did);
  history.replaceState(null, "", "/");
  if (path) location.replace(`/?return=${encodeURIComponent(path)}`);
  else location.reload();
}

/** Makes a request to the gateway act on the selected account. */
export function inSelectedAccount(path: string): string {
  if (!selectedOwner) return path;
  return `${path}${path.includes("?") ? "&" : "?"}account=${encodeURIComponent(selectedOwner)}`;
}

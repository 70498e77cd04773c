// The account that this browser tab uses: the user's own, or one in which they are a member.

import { drafts } from "../core/storage";

const KEY = "account";

/** The owner's DID, or undefined for the user's own account. It changes only with a reload. */
export const selectedOwner = drafts.get(KEY) || undefined;

/**
 * Reloads the console, so that nothing of the previous account stays. It opens `page` instead, which is a path of the
 * gateway, or a cluster's URL that the gateway has checked.
 */
export function selectOwner(did?: string, page?: string): void {
  drafts.clear();
  if (did) drafts.set(KEY, did);
  history.replaceState(null, "", "/");
  if (!page) location.reload();
  else if (/^https?:/.test(page)) location.replace(page);
  else location.replace(`/?return=${encodeURIComponent(page)}`);
}

/** Makes a request to the gateway act on the selected account. */
export function inSelectedAccount(path: string): string {
  if (!selectedOwner) return path;
  return `${path}${path.includes("?") ? "&" : "?"}account=${encodeURIComponent(selectedOwner)}`;
}

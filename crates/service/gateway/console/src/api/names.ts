// Looks up the DIDs and handles of other accounts.

import { redraw } from "../core/dom";
import { postJson } from "./http";

export const OPERATOR_DID = "did:local:operator";

interface AccountName {
  did?: string;
  handle?: string;
  error?: string;
}

/** The handles by DID. An entry is undefined during its lookup, and if the account has no verified handle. */
const handles = new Map<string, string | undefined>();

async function lookUp(accounts: string[]): Promise<AccountName[]> {
  const url = "/xrpc/computer.socialweb.gateway.resolveAccounts";
  return (await postJson<{ accounts: AccountName[] }>(url, { accounts })).accounts;
}

/** Returns an account's handle, its name at its issuer, or else its DID. */
export function accountName({ handle, name }: { handle?: string; name?: string }, did: string): string {
  return handle ?? name ?? did;
}

/** Converts handles to DIDs. A DID is kept without a lookup, so that an account that is gone can stay in a list. */
export async function toDids(accounts: string[]): Promise<string[]> {
  const toDid = async (account: string) => {
    if (account.startsWith("did:")) return account;
    const [name] = await lookUp([account.replace(/^@/, "")]);
    if (name?.did === undefined) throw new Error(name?.error ?? `Cannot resolve ${account}.`);
    return name.did;
  };
  return Promise.all(accounts.map(toDid));
}

/** Returns the account's handle if it is known. The first call starts a lookup, which redraws the page. */
export function handleOf(did: string): string | undefined {
  if (!handles.has(did)) {
    handles.set(did, undefined);
    const store = ([name]: AccountName[]) => {
      handles.set(did, name?.handle);
      redraw();
    };
    // After a failure, the page shows the DID alone.
    lookUp([did]).then(store, () => undefined);
  }
  return handles.get(did);
}

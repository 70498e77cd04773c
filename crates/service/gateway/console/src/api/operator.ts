// The gateway's methods for the accounts that `serve --operator-account` names.

import { GATEWAY, type Resources } from "./gateway";
import { getJson, postJson, withQuery } from "./http";

export type Amounts = Resources & { memoryBytes: number };

export interface ManagedAccount {
  did: string;
  handle?: string;
  /** Replaces the handle of a person who signs in through an issuer. */
  name?: string;
  state: "Active" | "Suspended" | "Revoked" | "Tombstoned" | "Deleting";
  createdAt: string;
  suspensionReason?: string;
  limits: Amounts;
  usage: Amounts;
  /** The limits that differ from the server's defaults. */
  overridden: (keyof Amounts)[];
}

export interface AccountDetails extends ManagedAccount {
  clusters: { name: string; phase: string; nodes: number; hosts: string[] }[];
  /** The last sign-in at an issuer, and the uses of the account that it still permits. */
  signIn?: { time: string; access: "sessions" | "tokens" | "members" | "none" };
}

export interface AccountUpdate {
  suspended?: boolean;
  reason?: string;
  limits?: Partial<Amounts>;
  resetLimits?: (keyof Amounts)[];
}

export interface Finding {
  check: string;
  severity: "ok" | "warning" | "error";
  message: string;
  fix?: string;
}

export const operator = {
  listAccounts: (query: { search?: string; cursor?: string }, signal: AbortSignal) =>
    getJson<{ accounts: ManagedAccount[]; total: number; cursor?: string }>(
      withQuery(`${GATEWAY}.listAccounts`, query),
      signal,
    ),
  getAccount: (subject: string, signal: AbortSignal) =>
    getJson<AccountDetails>(withQuery(`${GATEWAY}.getAccount`, { subject }), signal),
  updateAccount: (subject: string, update: AccountUpdate) =>
    postJson(`${GATEWAY}.updateAccount`, { subject, ...update }),
  getDoctorReport: (signal: AbortSignal) => getJson<{ findings: Finding[] }>(`${GATEWAY}.getDoctorReport`, signal),
};

// The compute market: the hosts (bidders) that rent out nodes, vouches for them, and a Cluster's settings and rentals.

import { GATEWAY } from "./gateway";
import { getJson, postJson } from "./http";

export const PROVIDERS = ["local", "market", "local-first"];

export interface MarketSettings {
  policy?: string;
  bidders?: string[];
  deniedBidders?: string[];
}

/** A merge patch of a Cluster's spec. Null restores a default. */
export interface MarketPatch {
  nodes: { provider?: string; cloud?: null };
  market: { [Field in keyof MarketSettings]: MarketSettings[Field] | null };
}

/** One attempt to rent a node. It has an outcome once it has ended. */
export interface Rental {
  node: string;
  bids?: { bidder: string; result: string; cost?: number; message?: string }[];
  winner?: string;
  steps?: { name: string; time: string }[];
  outcome?: string;
  message?: string;
}

export function updateMarketSettings(name: string, spec: MarketPatch) {
  return postJson(`${GATEWAY}.updateCluster`, { name, spec });
}

export interface NamedAccount {
  did: string;
  handle?: string;
}

export interface Bidder extends NamedAccount {
  maxCpus?: number;
  maxMemory?: string;
  accepting: boolean;
  vouched: boolean;
  /** Absent if the bidder's server did not respond. */
  vouchesBack?: boolean;
}

export async function listBidders(signal: AbortSignal): Promise<Bidder[]> {
  return (await getJson<{ bidders: Bidder[] }>(`${GATEWAY}.listBidders`, signal)).bidders;
}

export function getTrust(signal: AbortSignal) {
  return getJson<{ vouches: (NamedAccount & { confirmed?: boolean })[] }>(`${GATEWAY}.getTrust`, signal);
}

export function updateTrust(change: "vouch" | "removeVouch", subject: string) {
  return postJson(`${GATEWAY}.updateTrust`, { change, subject });
}

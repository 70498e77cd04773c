// A Cluster's settings and status for renting nodes from other hosts (bidders) on the compute market.

import { postJson } from "./http";

export const PROVIDERS = ["local", "market", "local-first"];

export interface MarketSettings {
  policy?: string;
  bidders?: string[];
  deniedBidders?: string[];
}

/** A merge patch of a Cluster's spec. Null restores a default. */
export interface MarketPatch {
  nodes: { provider?: string };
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
  return postJson("/xrpc/computer.socialweb.gateway.updateCluster", { name, spec });
}

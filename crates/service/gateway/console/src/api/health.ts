// The problems of the account's clusters, such as crashing Pods and failed rentals.

import { Poller } from "../core/poller";
import { GATEWAY } from "./gateway";
import { getJson } from "./http";

const POLL_INTERVAL_MS = 5000;

export interface Problem {
  reason: string;
  /** The message of the newest of `count` occurrences. */
  message: string;
  count: number;
  pod?: { namespace: string; name: string };
}

export type Health = Poller<{ clusters: { name: string; problems: Problem[] }[] }>;

export function pollHealth(lifetime: AbortSignal): Health {
  return new Poller(lifetime, (signal) => getJson(`${GATEWAY}.listClusterHealth`, signal), POLL_INTERVAL_MS);
}

export function problemsOf(health: Health, cluster: string): Problem[] {
  return health.value?.clusters.find(({ name }) => name === cluster)?.problems ?? [];
}

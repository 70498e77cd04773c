// The signed-in account and its clusters, shared by all pages.

import { formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { type Cluster, type Session, gateway } from "./gateway";
import { type Membership, members } from "./members";
import { storeMemberships } from "./roles";
import { selectOwner, selectedOwner } from "./selection";
import { followReturnPath } from "./sign-in";

export interface AccountState extends Session {
  /** The clusters of the selected account. The other fields describe the user's own. */
  clusters: Cluster[];
  memberships: Membership[];
}

export type Account = Poller<AccountState>;

export function pollAccount(lifetime: AbortSignal): Account {
  return new Poller(lifetime, async (signal) => {
    const session = await gateway.getSession(signal);
    await followReturnPath();
    const { memberships } = await members.listOwn(signal);
    if (selectedOwner && !memberships.some(({ owner }) => owner === selectedOwner)) selectOwner();
    storeMemberships(memberships);
    return { ...session, memberships, ...(await gateway.listClusterDetails(signal)) };
  });
}

export function findCluster(account: Account, name: string): Cluster | undefined {
  return account.value?.clusters.find(({ metadata }) => metadata.name === name);
}

/** Ignores the Initializing phase, because a new cluster serves requests immediately. */
export function clusterState(cluster: Cluster): "Ready" | "Stopped" | "Deleting" {
  if (cluster.metadata.deletionTimestamp) return "Deleting";
  return cluster.spec?.running === false ? "Stopped" : "Ready";
}

/** Returns the source and the expiry of the cluster `name`, if it has either. */
export function describePreview(account: Account, name: string): string | undefined {
  const annotations = findCluster(account, name)?.metadata.annotations;
  const source = annotations?.["socialweb.computer/fork-of"];
  const expiry = annotations?.["socialweb.computer/expires-at"];
  if (source && expiry) return `Preview of ${source}, expires ${formatDate(expiry)}`;
  if (source) return `Preview of ${source}`;
  return expiry && `Expires ${formatDate(expiry)}`;
}

/** Returns the command that signs the CLI in to this gateway. */
export function loginCommand({ handle, name, did }: Session): string {
  if (name) return `socialweb login --gateway ${location.origin}`;
  return `socialweb login ${handle ?? did} --gateway ${location.origin}`;
}

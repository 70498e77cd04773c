// The signed-in account and its clusters, shared by all pages.

import { formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { type Cluster, type Session, gateway } from "./gateway";
import { ResponseError } from "./http";
import { type Membership, members } from "./members";
import { storeMemberships } from "./roles";
import { selectedOwner, setUser } from "./selection";
import { publicOrigin } from "./session-key";
import { followReturnPath } from "./sign-in";

const NOT_A_MEMBER = "You are not a member of it. If you were one, your role has been removed. Ask its owner for a role.";

export interface AccountState extends Session {
  /** The clusters of the selected account. The other fields describe the user's own. */
  clusters: Cluster[];
  memberships: Membership[];
  /** The reason why the user cannot use the selected account. */
  denial?: string;
}

export type Account = Poller<AccountState>;

export function pollAccount(lifetime: AbortSignal): Account {
  return new Poller(lifetime, async (signal) => {
    const session = await gateway.getSession(signal);
    await followReturnPath();
    setUser(session.did);
    const { memberships } = await members.listOwn(signal);
    storeMemberships(memberships);
    return { ...session, memberships, ...(await listClusters(memberships, signal)) };
  });
}

async function listClusters(memberships: Membership[], signal: AbortSignal) {
  if (selectedOwner && !memberships.some(({ owner }) => owner === selectedOwner)) {
    return { clusters: [], denial: NOT_A_MEMBER };
  }
  try {
    return await gateway.listClusterDetails(signal);
  } catch (error) {
    if (!selectedOwner || !(error instanceof ResponseError) || error.code !== "Forbidden") throw error;
    return { clusters: [], denial: error.message };
  }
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
  if (name) return `socialweb login --gateway ${publicOrigin}`;
  return `socialweb login ${handle ?? did} --gateway ${publicOrigin}`;
}

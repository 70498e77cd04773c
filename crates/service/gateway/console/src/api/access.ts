// The gateway's methods for private clusters, and the host names on which their share links work.

import { type AccessMode, type Cluster, type CopyOptions, GATEWAY } from "./gateway";
import { getJson, postJson, withQuery } from "./http";

const LINK_PATH = "/.well-known/socialweb-computer/share";
export const SECRET_HEADER = "Socialweb-Access";

export type CredentialKind = "link" | "secret";

/** A share link or a header secret. */
export interface Credential {
  id: string;
  kind: CredentialKind;
  name: string;
  createdAt: string;
  /** Absent if the owner has created it. */
  createdBy?: string;
  expiresAt?: string;
}

interface AccessSettings {
  access: AccessMode;
  exemptPaths: string[];
  openLoadBalancers: boolean;
}

export interface ClusterAccess extends AccessSettings {
  credentials: Credential[];
}

export const clusterAccess = {
  get: (cluster: string, signal: AbortSignal) =>
    getJson<ClusterAccess>(withQuery(`${GATEWAY}.getClusterAccess`, { cluster }), signal),
  update: (cluster: string, change: Partial<AccessSettings> & CopyOptions) =>
    postJson(`${GATEWAY}.updateClusterAccess`, { cluster, ...change }),
  /** Fails unless the cluster serves `page`. */
  createCredential: (cluster: string, input: { kind: CredentialKind; name: string; ttlSeconds?: number; page?: string }) =>
    postJson<{ credential: Credential; token: string }>(`${GATEWAY}.createAccessCredential`, { cluster, ...input }),
  revokeCredential: (cluster: string, id: string) => postJson(`${GATEWAY}.revokeAccessCredential`, { cluster, id }),
};

/** As on the server, an unknown mode counts as private. */
export function isPrivate(cluster?: Cluster): boolean {
  const mode = cluster?.metadata.annotations?.["access.socialweb.computer/mode"];
  return mode !== undefined && mode !== "public";
}

/** As on the server, an unknown setting blocks. */
export function blocksOutbound(cluster?: Cluster): boolean {
  const setting = cluster?.metadata.annotations?.["access.socialweb.computer/outbound"];
  return setting !== undefined && setting !== "allow";
}

/** Whether `host` is one of the cluster's granted, short or verified names. Those below its subdomain are not listed. */
export function listsHost({ metadata: { annotations = {} } }: Cluster, host: string): boolean {
  const patterns = ["ingress-hosts", "short-hosts", "verified-hosts"].flatMap(
    (name) => annotations[`socialweb.computer/${name}`]?.split(",") ?? [],
  );
  return patterns.some((pattern) => [host, host.replace(/^[^.]*/, "*")].includes(pattern.trim()));
}

/** Returns the share link that opens `page`. */
export function shareLink(page: URL, token: string): string {
  const path = page.pathname + page.search + page.hash;
  return withQuery(page.origin + LINK_PATH, { token, path: path === "/" ? undefined : path });
}

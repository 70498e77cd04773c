// The gateway's XRPC methods. The types follow the schemas in the repository's `lexicons` directory.

import type { Condition, KubeObject } from "../kubernetes/types";
import { NO_TIMEOUT, getJson, postJson, send, withQuery } from "./http";
import type { MarketSettings, Rental } from "./market";
import type { Role } from "./members";
import type { SshEndpoint } from "./ssh";

const CLUSTER = "/xrpc/com.publicdomainrelay.temp.cluster";
export const GATEWAY = "/xrpc/computer.socialweb.gateway";
/** Copying volumes can take long. */
const COPY_TIMEOUT_MS = 3_600_000;

export type Resources = Record<"clusters" | "nodes" | "volumeBytes" | "apiBytes", number>;

export interface Session {
  did: string;
  handle?: string;
  /** Replaces the handle of the operator account, and of a person who signs in through an issuer. */
  name?: string;
  /** The operator account has none. */
  limits: Partial<Resources>;
  usage: Partial<Resources>;
  /** Present if the gateway rents nodes. */
  market?: { defaultProvider: string; signInRequired: boolean; signInExpiresAt?: string; signInExpiresSoon?: boolean };
  /** Present if the gateway has an SSH server. */
  ssh?: SshEndpoint;
  /** Present if the server takes scheduled backups. */
  backups?: boolean;
  /** The number of deleted clusters that the server keeps for a restore, if there is any. */
  deletedClusters?: number;
  /** Present if the account may use the operator's methods. */
  operator?: boolean;
}

export type SettingValue = number | string | boolean | string[];

/** Settings by section and name. In an update, null restores the default. */
export type Settings = Partial<Record<"nodes" | "sleep" | "storage", Record<string, SettingValue | null>>>;

export interface Cluster extends KubeObject {
  spec?: Settings & { running?: boolean; market?: MarketSettings };
  status?: {
    phase?: string;
    url?: string;
    nodes?: number;
    conditions?: Condition[];
    rentals?: Rental[];
    ingressUrl?: string;
    blockedDestinations?: string[];
    loadBalancers?: { namespace: string; service: string; servicePort: number; port: number }[];
    sleep?: { phase: "Asleep" | "Waking" | "WakeFailed" };
    volumes?: VolumeStatus[];
  };
}

export interface VolumeStatus {
  namespace: string;
  claim: string;
  capacityBytes: number;
  usedBytes?: number;
  usedPercent?: number;
  grows?: boolean;
  /** Present while the volume is nearly full and does not grow: the cause, and the remedy. */
  full?: string;
}

export interface Backup {
  id: string;
  createdAt: string;
  cluster: string;
  /** Whether the server could not copy one of the cluster's volumes. */
  incomplete: boolean;
  /** Present in the last moment of a continuous backup, which has the earlier ones since this time. */
  continuousSince?: string;
  /** Whether a restore in place has taken this backup of the content that it replaced. */
  undoesRestore?: boolean;
  /** Whether the backup storage has lost or changed a part of this backup. */
  damaged?: boolean;
  /** In the last moment of a cluster that exists, the age of the newest state that can be restored. */
  lagSeconds?: number;
  /** The newest periods since `continuousSince` whose states cannot be restored. */
  gaps?: { from: string; to: string }[];
  /** Present if this is the last state of a deleted cluster, which the server keeps until about this time. */
  keptUntil?: string;
}

export type AccessMode = "private" | "public";

/** By default, a copy is private, opens no outside connections and has suspended CronJobs. */
export interface CopyOptions {
  access?: AccessMode;
  outbound?: "allow" | "block";
  suspendCronJobs?: boolean;
}

export interface RestoreInput extends CopyOptions {
  source: string;
  backup: string;
  name: string;
  inPlace?: boolean;
  stopped: boolean;
  defaultSettings: boolean;
  allowMissingVolumes: boolean;
}

export interface NodeHistory {
  /** Oldest first. Each count holds until the next sample. */
  samples: { time: string; nodes: number }[];
  nodeSeconds: number;
  /** The server's current time. */
  time: string;
}

export interface Kubeconfig {
  serial: string;
  notAfter: string;
  createdAt?: string;
  noExpiry?: boolean;
  revoked?: boolean;
  holder?: { did: string; handle?: string; name?: string; removed?: boolean };
  /** Replaces `holder` in the kubeconfig of a token. */
  token?: string;
}

/** The kubeconfigs that the user can get. */
export interface KubeconfigOffer {
  /** Absent for the account's owner. */
  role?: Role;
  maxTtlSeconds: number;
  allowsNoExpiry: boolean;
}

export interface ObjectReference {
  apiVersion: string;
  kind: string;
  namespace?: string;
  name: string;
}

export interface ApplyResult extends Partial<ObjectReference> {
  outcome: string;
  error?: string;
}

export interface DeviceLogin {
  userCode: string;
  address: string;
  createdAt: string;
}

export interface GatewayDescription {
  /** An email address or an HTTP URL. */
  contact?: string;
  termsOfService?: string;
  privacyPolicy?: string;
}

export const gateway = {
  describe: () => getJson<GatewayDescription>(`${GATEWAY}.describeGateway`),
  getSession: (signal: AbortSignal) => getJson<Session>(`${GATEWAY}.getSession`, signal),
  deleteSession: () => postJson(`${GATEWAY}.deleteSession`, {}),
  deleteOtherSessions: (input: { revokeRegistryTokens: boolean }) => postJson(`${GATEWAY}.deleteOtherSessions`, input),
  revokeIdentity: () => postJson(`${CLUSTER}.revokeIdentity`, {}),
  getDeviceLogin: (userCode: string) => getJson<DeviceLogin>(withQuery(`${GATEWAY}.getDeviceLogin`, { userCode })),
  approveDeviceLogin: (input: { userCode: string; approve: boolean }) =>
    postJson(`${GATEWAY}.approveDeviceLogin`, input),

  listClusterDetails: (signal: AbortSignal) =>
    getJson<{ clusters: Cluster[] }>(`${GATEWAY}.listClusterDetails`, signal),
  createCluster: (name: string, access?: AccessMode) => postJson(`${CLUSTER}.createCluster`, { name, access }),
  controlPlaneUp: (name: string) => postJson(`${CLUSTER}.controlPlaneUp`, { name }),
  controlPlaneDown: (name: string) => postJson(`${CLUSTER}.controlPlaneDown`, { name }),
  wakeCluster: (name: string) => postJson(`${GATEWAY}.wakeCluster`, { name }),
  deleteCluster: (name: string, force: boolean) => postJson(`${CLUSTER}.deleteCluster`, { name, force }),
  updateCluster: (name: string, spec: Settings) => postJson(`${GATEWAY}.updateCluster`, { name, spec }),
  forkCluster: (source: string, name: string, options: CopyOptions) =>
    postJson(`${GATEWAY}.forkCluster`, { source, name, ...options }, COPY_TIMEOUT_MS),
  createExportLink: (name: string) =>
    postJson<{ url: string }>(`${GATEWAY}.createExportLink`, { name }, COPY_TIMEOUT_MS),
  /** The browser reads the file as it sends it. A large one can take hours, and the gateway ends a stalled upload. */
  importCluster: async (name: string, archive: Blob, options: CopyOptions) => {
    const request = { method: "POST", headers: { "content-type": "application/octet-stream" }, body: archive };
    const response = await send(withQuery(`${GATEWAY}.importCluster`, { name, ...options }), request, NO_TIMEOUT);
    return (await response.json()) as { notes?: string[] };
  },
  /** Without a cluster, lists the newest backup of each. */
  listBackups: (cluster: string | undefined, signal: AbortSignal) =>
    getJson<{ backups: Backup[] }>(withQuery(`${GATEWAY}.listBackups`, { cluster }), signal),
  /** Lists the last moment of the continuous backup before a time. */
  findMoment: (cluster: string, at: string) =>
    getJson<{ backups: Backup[] }>(withQuery(`${GATEWAY}.listBackups`, { cluster, at })),
  restoreCluster: (input: RestoreInput) =>
    postJson<{ undoBackup?: string }>(`${GATEWAY}.restoreCluster`, input, COPY_TIMEOUT_MS),
  purgeCluster: (name: string, backup: string) => postJson(`${GATEWAY}.purgeCluster`, { name, backup }),
  getNodeHistory: (name: string, signal: AbortSignal) =>
    getJson<NodeHistory>(withQuery(`${GATEWAY}.getNodeHistory`, { name }), signal),

  getKubeconfig: (name: string, ttlSeconds?: number) =>
    postJson<{ kubeconfig: string }>(`${CLUSTER}.getKubeconfig`, { name, ttlSeconds }),
  listKubeconfigs: (name: string, signal?: AbortSignal) =>
    getJson<{ kubeconfigs: Kubeconfig[]; offer: KubeconfigOffer }>(
      withQuery(`${CLUSTER}.listKubeconfigs`, { name }),
      signal,
    ),
  revokeKubeconfig: (name: string, serial: string) => postJson(`${CLUSTER}.revokeKubeconfig`, { name, serial }),

  applyManifests: (input: { cluster: string; manifests: string; dryRun: boolean; force: boolean }) =>
    postJson<{ results: ApplyResult[] }>(`${GATEWAY}.applyManifests`, input),
  deleteObject: (cluster: string, object: ObjectReference) =>
    postJson(`${GATEWAY}.deleteObject`, { cluster, ...object }),
};

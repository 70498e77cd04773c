// The gateway's methods that deploy an image, and operate the resulting app.

import type { Requests } from "../apps/request-counts";
import type { JsonObject } from "../editor/merge";
import { type AccessMode, GATEWAY } from "./gateway";
import { getJson, postJson, withQuery } from "./http";

/** The fields that the server parses, as they were typed. */
export type FormText = Partial<
  Record<"port" | "replicas" | "memory" | "cpu" | "timeout" | "command" | "env" | "secrets" | "volumes" | "domains" | "unset", string>
>;

/** An update keeps the settings that it omits. */
export interface DeployInput {
  image?: string;
  cluster?: string;
  name?: string;
  hasUrl?: boolean;
  /** That of this app in a public cluster. */
  urlAccess?: AccessMode;
  /** That of the whole cluster. */
  access?: AccessMode;
  healthPath?: string;
  shortName?: string;
  env?: Record<string, string>;
  secrets?: Record<string, string>;
  unset?: string[];
  form?: FormText & { exposedSecrets?: string[] };
  dryRun?: boolean;
}

/** The server's judgement of a release. */
export type Outcome = "Pending" | "Worked" | "Failed" | "Replaced";

/** The state of the newest release. */
export interface Rollout {
  release?: number;
  outcome?: Outcome;
  phase: "Progressing" | "Ready" | "Failed";
  step: "Node" | "Image" | "Port" | "Route" | "Done";
  message: string;
  asleep?: boolean;
  url?: string;
  pod?: string;
  log?: string;
  warnings: string[];
  previousRelease?: "Serving" | "Stopped" | "NotReady";
  /** The release that the server has returned to. */
  servingRelease?: number;
  /** Identifies the release. */
  deployedAt?: string;
  /** The result of the server's request for the URL, if it has sent one. */
  urlCheck?: { answers: boolean; message?: string };
}

export interface AppId {
  cluster: string;
  name: string;
}

export interface App extends AppId {
  image: string;
  url?: string;
  replicas: number;
  readyReplicas: number;
  asleep: boolean;
  /** The cause, if the current release has failed or its containers fail now. */
  failure?: string;
  /** The newest release, if it has failed and an earlier one runs instead. */
  failedRelease?: number;
  /** The current release, while the server has not judged it. */
  pendingRelease?: number;
  /** The project of which it is a service. */
  project?: string;
  /** Whether only the other apps of its cluster reach it. */
  internal?: boolean;
  /** Whether its URL is private even in a public cluster. */
  hasPrivateUrl?: boolean;
  /** Whether it is a one-time service, which has no replicas. */
  runsOnce?: boolean;
}

interface AppList {
  apps: App[];
  warnings: string[];
}

export interface Release {
  revision: number;
  image: string;
  digest?: string;
  deployedAt: string;
  author?: string;
  changes?: string[];
  outcome?: Outcome;
  /** Whether the outcome is `Worked` only because the rollout has finished. */
  assumed?: boolean;
  cause?: string;
  /** The end of the log of its failed Pod. */
  log?: string;
  /** Whether the Deployment runs this release. After a failure, that is not the newest one. */
  current?: boolean;
}

interface Container {
  command: string[];
  /** Set only if the image keeps its entrypoint. */
  arguments: string[];
  memory?: string;
  memoryLimit?: string;
  cpu?: string;
  healthPath?: string;
  healthCommand: string[];
}

export interface Rollback {
  revision: number;
  withSecrets: boolean;
  ifDeployedAt?: string;
  dryRun?: boolean;
}

export interface RollbackResult {
  effects?: string[];
  warnings?: string[];
}

export interface AppDetails extends App {
  port?: number;
  shortName?: string;
  env: Record<string, string>;
  secrets: string[];
  /** The claim at each mount path. */
  volumes: Record<string, string>;
  domains: string[];
  dependsOn?: string[];
  releaseCommand?: string[];
  container: Container;
  /** The claims that outlast the app, including those that it no longer mounts. */
  ownVolumes: { claim: string; capacityBytes: number; isShared: boolean }[];
  crash?: { restarts: number; pod: string; cause: string; exitedAt?: string; log?: string };
  /** Newest first. */
  releases: Release[];
}

export interface AppLogs {
  lines: { time: string; pod: string; text: string }[];
  warnings: string[];
}

export interface Deployed {
  cluster: string;
  name: string;
  objects: JsonObject[];
  /** Whether the app already ran with these settings, and has no new release. */
  unchanged?: boolean;
  hasPrivateUrl?: boolean;
  notes?: string[];
  warnings: string[];
}

/** The namespace of the objects that `deployImage` creates. */
export const APP_NAMESPACE = "default";

/** Without a timeout, the server never stops a release that may be migrating its volume. */
const DEFAULT_TIMEOUT_SECONDS = 600;

export function deployImage(input: DeployInput) {
  return postJson<Deployed>(`${GATEWAY}.deployImage`, { form: {}, timeoutSeconds: DEFAULT_TIMEOUT_SECONDS, ...input });
}

export function getRollout(cluster: string, name: string, signal: AbortSignal) {
  return getJson<Rollout>(withQuery(`${GATEWAY}.getRollout`, { cluster, name }), signal);
}

/** Like `getRollout`, and requests the URL if the rollout is ready. */
export function getRolloutWithUrlCheck(app: AppId, signal: AbortSignal) {
  return getJson<Rollout>(withQuery(`${GATEWAY}.getRollout`, { ...app, checkUrl: "true" }), signal);
}

export const apps = {
  list: (signal: AbortSignal) => getJson<AppList>(`${GATEWAY}.listApps`, signal),
  listIn: (cluster: string, signal: AbortSignal) =>
    getJson<AppList>(withQuery(`${GATEWAY}.listApps`, { cluster }), signal),
  get: (app: AppId, signal?: AbortSignal) => getJson<AppDetails>(withQuery(`${GATEWAY}.getApp`, { ...app }), signal),
  logs: (app: AppId, signal: AbortSignal) => getJson<AppLogs>(withQuery(`${GATEWAY}.getAppLogs`, { ...app }), signal),
  /** The counts and the log cover the whole cluster. */
  requests: ({ cluster }: AppId, signal: AbortSignal) =>
    getJson<Requests>(withQuery(`${GATEWAY}.getRequests`, { name: cluster, limit: 1000 }), signal),
  rollBack: (app: AppId, selection: Rollback) =>
    postJson<RollbackResult>(`${GATEWAY}.rollbackApp`, {
      ...app,
      ...selection,
      timeoutSeconds: DEFAULT_TIMEOUT_SECONDS,
    }),
  delete: (app: AppId, deleteVolumes: boolean) => postJson(`${GATEWAY}.deleteApp`, { ...app, deleteVolumes }),
};

/** After a tag, the digest of the running release would override a new tag. */
export function withoutDigest(image: string): string {
  return image.replace(/(:[\w.-]+)@sha256:\w+$/, "$1");
}

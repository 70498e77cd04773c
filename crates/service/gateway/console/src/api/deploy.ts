// The gateway's methods that deploy an image and report its rollout.

import type { JsonObject } from "../editor/merge";
import { GATEWAY } from "./gateway";
import { getJson, postJson, withQuery } from "./http";

/** An update keeps the settings that it omits. */
export interface DeployInput {
  image: string;
  cluster?: string;
  name?: string;
  port?: number;
  replicas?: number;
  env?: Record<string, string>;
  secrets?: Record<string, string>;
  volumes?: { path: string; sizeMiB?: number }[];
  domains?: string[];
  command?: string[];
  unset?: string[];
  dryRun?: boolean;
}

export interface Rollout {
  phase: "Progressing" | "Ready" | "Failed";
  step: "Node" | "Image" | "Port" | "Route" | "Done";
  message: string;
  url?: string;
  pod?: string;
  log?: string;
  warnings: string[];
}

/** The namespace of the objects that `deployImage` creates. */
export const APP_NAMESPACE = "default";

export function deployImage(input: DeployInput) {
  return postJson<{ cluster: string; name: string; objects: JsonObject[] }>(`${GATEWAY}.deployImage`, input);
}

export function getRollout(cluster: string, name: string, signal: AbortSignal) {
  return getJson<Rollout>(withQuery(`${GATEWAY}.getRollout`, { cluster, name }), signal);
}

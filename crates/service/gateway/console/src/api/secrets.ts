// The gateway's methods for the versioned secrets in a cluster's vault.

import { GATEWAY } from "./gateway";
import { getJson, postJson, withQuery } from "./http";

/** Identifies a secret. */
export type SecretName = { cluster: string; path: string };

export interface VersionInfo {
  version: number;
  createdAt: string;
  state: "active" | "deleted" | "destroyed";
}

export interface SecretValues {
  data: Record<string, string>;
  /** Values that are not text, in base64. */
  binaryData: Record<string, string>;
}

export type ListedSecret = VersionInfo & { path: string; keyCount: number };
export type SecretVersion = VersionInfo & { keys: string[] };

export const secrets = {
  list: (cluster: string, signal: AbortSignal) =>
    getJson<{ secrets: ListedSecret[] }>(withQuery(`${GATEWAY}.listSecrets`, { cluster }), signal),
  /** The versions are oldest first. */
  history: (name: SecretName, signal: AbortSignal) =>
    getJson<{ versions: SecretVersion[] }>(withQuery(`${GATEWAY}.getSecretHistory`, name), signal),
  get: (name: SecretName, version: number) =>
    getJson<SecretValues>(withQuery(`${GATEWAY}.getSecret`, { ...name, version })),
  /** Fails unless `cas` is the newest version, or 0 for a new secret. */
  put: (name: SecretName, values: SecretValues, cas: number) =>
    postJson(`${GATEWAY}.putSecret`, { ...name, ...values, cas }),
  rollback: (name: SecretName, version: number, cas: number) =>
    postJson(`${GATEWAY}.rollbackSecret`, { ...name, version, cas }),
  change: (operation: "delete" | "undelete" | "destroy", name: SecretName, version: number) =>
    postJson(`${GATEWAY}.${operation}Secret`, { ...name, versions: [version] }),
  purge: (name: SecretName) => postJson(`${GATEWAY}.purgeSecret`, name),
};

// The SSH gateway's address, and the routes that manage the account's SSH keys.

import { getJson, postJson, send } from "./http";

export interface SshEndpoint {
  host: string;
  port: number;
  hostKey: string;
  fingerprint: string;
}

export interface SshKey {
  rkey: string;
  name: string;
  /** The algorithm and the key in base64, separated by a space. */
  keyId: string;
  fingerprint: string;
}

export function listKeys(signal: AbortSignal) {
  return getJson<{ keys: SshKey[] }>("/keys", signal);
}

export function addKey(publicKey: string, name: string) {
  return postJson("/keys", { publicKey, name });
}

export function deleteKey(rkey: string) {
  return send(`/keys/${rkey}`, { method: "DELETE" });
}

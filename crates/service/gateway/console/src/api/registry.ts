// The gateway's methods for the account's container registry.

import { GATEWAY } from "./gateway";
import { getJson, postJson } from "./http";

export interface Image {
  repository: string;
  digest: string;
  tags: string[];
  sizeBytes: number;
  pushedAt: string;
  pushedAgainAt?: string;
  /** Absent if the gateway could not read the manifest. */
  kind?: "image" | "chart" | "attachment" | "artifact";
  platforms?: string[];
  /** The digest of the image that an attachment belongs to. */
  subject?: string;
}

/** The console deploys only to the default architecture. */
export function canRun({ kind, platforms }: Image): boolean {
  return kind === undefined || (kind === "image" && (platforms?.includes("linux/amd64") ?? true));
}

export interface RegistryToken {
  id: string;
  name: string;
  pullOnly: boolean;
  createdAt: string;
  expiresAt: string;
  endsWithSession: boolean;
}

export const registry = {
  /** `registry` is the host in the images' names. */
  listImages: (signal: AbortSignal) => getJson<{ registry: string; images: Image[] }>(`${GATEWAY}.listImages`, signal),
  deleteImage: ({ repository, digest }: Image, unlessInUse: boolean) =>
    postJson(`${GATEWAY}.deleteImage`, { name: `${repository}@${digest}`, unlessInUse }),
  listTokens: (signal: AbortSignal) => getJson<{ tokens: RegistryToken[] }>(`${GATEWAY}.listRegistryTokens`, signal),
  createToken: (input: { name: string; pullOnly: boolean; ttlSeconds: number }) =>
    postJson<RegistryToken & { token: string; registry: string }>(`${GATEWAY}.createRegistryToken`, input),
  revokeToken: (id: string) => postJson(`${GATEWAY}.revokeRegistryToken`, { id }),
};

// The gateway's methods for the tokens and OIDC rules of pipelines.

import { GATEWAY } from "./gateway";
import { getJson, postJson } from "./http";

export const ACTIONS = ["deploy", "delete", "push", "test"] as const;
export type TokenAction = (typeof ACTIONS)[number];
export const OPENINGS = ["public", "outbound", "cronjobs"] as const;
export type TokenOpening = (typeof OPENINGS)[number];

interface Rights {
  actions: TokenAction[];
  opens?: TokenOpening[];
  clusters: string[];
  forkSources: string[];
  images: string[];
}

export interface Token extends Rights {
  id: string;
  name: string;
  createdAt: string;
  expiresAt: string;
  /** `removed` is set for a former member. */
  author: { did: string; handle?: string; name?: string; removed?: boolean };
  /** Only a rule has these two. */
  oidc?: { issuer: string; claims: Record<string, string> };
  audience?: string;
}

export interface NewToken {
  id: string;
  name: string;
  token: string;
}

export const tokens = {
  list: (signal: AbortSignal) => getJson<{ tokens: Token[] }>(`${GATEWAY}.listTokens`, signal),
  create: (input: Rights & { name: string; ttlSeconds: number }) => postJson<NewToken>(`${GATEWAY}.createToken`, input),
  revoke: (id: string) => postJson(`${GATEWAY}.revokeToken`, { id }),
};

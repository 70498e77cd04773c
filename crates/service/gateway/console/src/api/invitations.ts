// The gateway's methods for invitation links.

import { GATEWAY } from "./gateway";
import { getJson, postJson, withQuery } from "./http";
import type { Membership, Role } from "./members";

export interface Invitation {
  id: string;
  role: Role;
  /** Absent for the whole account. */
  cluster?: string;
  createdAt: string;
  expiresAt: string;
}

/** An invitation as the holder of its link sees it. The gateway has checked `returnTo`, a path or a cluster's URL. */
export type Offer = Membership & { returnTo?: string };

export const invitations = {
  list: (signal: AbortSignal) => getJson<{ invitations: Invitation[] }>(`${GATEWAY}.listInvitations`, signal),
  create: (input: { role: Role; cluster?: string; ttlSeconds: number; returnTo?: string }) =>
    postJson<Invitation & { url: string }>(`${GATEWAY}.createInvitation`, input),
  revoke: (id: string) => postJson(`${GATEWAY}.revokeInvitation`, { id }),
  get: (invitation: string) => postJson<Offer>(`${GATEWAY}.getInvitation`, { invitation }),
  accept: (invitation: string, { owner }: Offer) =>
    postJson<Offer>(withQuery(`${GATEWAY}.acceptInvitation`, { account: owner }), { invitation }),
};

// The gateway's methods that share an account or a cluster.

import { GATEWAY } from "./gateway";
import { getJson, postJson } from "./http";

export const ROLES = ["view", "edit", "admin"] as const;
export type Role = (typeof ROLES)[number];

interface Grant {
  handle?: string;
  /** Replaces the handle of a person who signs in through an issuer. */
  name?: string;
  role: Role;
  /** Absent for the whole account. */
  cluster?: string;
}

export type Member = Grant & { did: string; createdAt: string };
export type Membership = Grant & { owner: string };

export interface AccessEntry {
  cluster?: string;
  kind: string;
  namespace?: string;
  name: string;
  /** The ID of a share link or header secret. */
  id?: string;
  authorUnknown?: boolean;
}

/** What has ended with a role that was removed or lowered, and what still grants access. */
export interface AccessReport {
  remainingAccess: AccessEntry[];
  revoked: AccessEntry[];
  adopted?: AccessEntry[];
  /** The clusters that could not be read. */
  unchecked: string[];
}

export const members = {
  list: (signal: AbortSignal) => getJson<{ members: Member[] }>(`${GATEWAY}.listMembers`, signal),
  listOwn: (signal: AbortSignal) => getJson<{ memberships: Membership[] }>(`${GATEWAY}.listMemberships`, signal),
  add: (input: { member: string; role: Role; cluster?: string; adopt: boolean }) =>
    postJson<AccessReport>(`${GATEWAY}.addMember`, input),
  /** Removes one role. The member keeps their others. */
  remove: ({ did, cluster }: Member, options: { adopt: boolean; revoke: boolean }) =>
    postJson<AccessReport>(`${GATEWAY}.removeMember`, { member: did, cluster, keepClusterRoles: true, ...options }),
  revokeAllAccess: () => postJson<AccessReport>(`${GATEWAY}.revokeAllAccess`, {}),
};

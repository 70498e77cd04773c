// The user's roles in the selected account. They only disable controls; the gateway checks each request.

import { type Membership, ROLES, type Role } from "./members";
import { selectedOwner } from "./selection";

let memberships: Membership[] = [];

export function storeMemberships(all: Membership[]): void {
  memberships = all.filter(({ owner }) => owner === selectedOwner);
}

/** Returns a text such as "view in the whole account, edit in shop". It is empty for the user's own account. */
export function describeRoles(): string {
  return memberships.map(({ role, cluster }) => `${role} in ${cluster ?? "the whole account"}`).join(", ");
}

export interface Permission {
  disabled?: boolean;
  title?: string;
}

/** Returns the attributes of a control that needs a role in `cluster`, or else in the whole account. */
export function needsRole(needed: Role, cluster?: string): Permission {
  const applicable = memberships.filter((membership) => !membership.cluster || membership.cluster === cluster);
  return permission(needed, applicable, cluster ?? "the whole account");
}

/** Like `needsRole`, for a control that lets the user choose the cluster afterwards. */
export function needsRoleInAnyCluster(needed: Role): Permission {
  return permission(needed, memberships, "a cluster");
}

function permission(needed: Role, applicable: Membership[], scope: string): Permission {
  const hasRole = applicable.some(({ role }) => ROLES.indexOf(role) >= ROLES.indexOf(needed));
  if (!selectedOwner || hasRole) return {};
  return { disabled: true, title: `This needs the role ${needed} in ${scope}.` };
}

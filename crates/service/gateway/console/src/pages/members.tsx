// The Members page: the other accounts that have a role in this account or in one of its clusters.

import type { Account } from "../api/account";
import { type AccessEntry, type AccessReport, type Member, ROLES, type Role, members } from "../api/members";
import { accountName } from "../api/names";
import { needsRole, needsRoleInAnyCluster } from "../api/roles";
import { selectedOwner } from "../api/selection";
import { Fragment, type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { setTitle } from "../core/router";
import { Button, Checkbox, Field, Select, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Card, Notice, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { WHOLE_ACCOUNT, createInvitationsCard } from "./member-invitations";

const POLL_INTERVAL_MS = 10_000;
const ADOPT_LABEL = "Keep what they created, and make it mine";

const nameOf = (member: Member) => accountName(member, member.did);
const describeRole = ({ role, cluster }: Member) => `${role} in ${cluster ?? "the whole account"}`;

function describeRemoval(member: Member, otherRoles: string[]): string {
  const sentences = [`They lose the role ${describeRole(member)}.`];
  if (otherRoles.length > 0) {
    const mayBeOwnGrants = member.role === "admin" && !member.cluster;
    sentences.push(`They keep ${otherRoles.join(", ")}${mayBeOwnGrants ? ", unless they gave it to themselves" : ""}.`);
  }
  sentences.push(
    "What they have created with this role ends at once: kubeconfigs, shells, tokens, registry tokens, share links, " +
      "header secrets, invitations and the webhook.",
  );
  return sentences.join(" ");
}

export function createMembersPage(lifetime: AbortSignal, account: Account): View {
  const list = new Poller(lifetime, members.list, POLL_INTERVAL_MS);
  const scopes = () => [WHOLE_ACCOUNT, ...(account.value?.clusters.map(({ metadata }) => metadata.name) ?? [])];
  const invitations = new Outlet(lifetime);
  let report: AccessReport | undefined;

  function openAddDialog() {
    const form = { member: "", role: "view" as Role, scope: WHOLE_ACCOUNT, adopt: false };
    openDialog({
      title: "Add a member",
      description:
        "With view, they read apps and logs. With edit, they also deploy and read secrets. " +
        "With admin, they also delete clusters and manage members. Adding a member again changes the role. " +
        "If they lose admin, the tokens, links, invitations and webhook that they created end.",
      fields: () => (
        <>
          <Field id="member" label="Handle" placeholder="bob.example.com" required {...bind(form, "member")} />
          <Select label="Role" options={ROLES} value={form.role} onChange={(role) => (form.role = role)} />
          <Select label="In" options={scopes()} value={form.scope} onChange={(scope) => (form.scope = scope)} />
          {!selectedOwner && list.value?.members.some(({ role }) => role === "admin") && (
            <Checkbox state={form} name="adopt">
              {ADOPT_LABEL}
            </Checkbox>
          )}
        </>
      ),
      submitLabel: "Add member",
      submit: async () => {
        const member = form.member.trim().replace(/^@/, "");
        const cluster = form.scope === WHOLE_ACCOUNT ? undefined : form.scope;
        report = await members.add({ member, role: form.role, cluster, adopt: form.adopt });
        await list.refresh();
      },
    });
  }

  function confirmRemove(member: Member) {
    const form = { adopt: false, revoke: false };
    const isOther = ({ did, cluster }: Member) => did === member.did && cluster !== member.cluster;
    const otherRoles = list.value?.members.filter(isOther).map(describeRole) ?? [];
    openDialog({
      title: otherRoles.length > 0 ? `Remove a role of ${nameOf(member)}?` : `Remove ${nameOf(member)}?`,
      description: describeRemoval(member, otherRoles),
      fields: () => (
        <>
          {!selectedOwner && (
            <Checkbox state={form} name="adopt">
              {ADOPT_LABEL}
            </Checkbox>
          )}
          {member.did !== account.value?.did && !form.adopt && (
            <Checkbox state={form} name="revoke">
              Also remove the members that they added
            </Checkbox>
          )}
        </>
      ),
      submitLabel: "Remove",
      destructive: true,
      submit: async () => {
        report = await members.remove(member, { adopt: form.adopt, revoke: form.revoke && !form.adopt });
        await list.refresh();
      },
    });
  }

  /** Only an administrator may list the invitations. */
  function invitationsCard() {
    if (needsRoleInAnyCluster("admin").disabled) {
      invitations.clear();
      return undefined;
    }
    return invitations.render("invitations", (signal) => createInvitationsCard(signal, scopes));
  }

  return () => {
    setTitle("Members");
    return (
      <div key="members" class="stack">
        <header class="row spread">
          <h1>Members</h1>
          <Button variant="primary" icon="plus" onclick={openAddDialog} {...needsRoleInAnyCluster("admin")}>
            Add a member
          </Button>
        </header>
        {report && <Report report={report} />}
        <Card title="Roles" description="Members sign in as themselves, and use this account within its limits.">
          {whenLoaded(list, (loaded) => (
            <Table
              rows={loaded.members}
              rowKey={({ did, cluster }) => `${did} ${cluster ?? ""}`}
              columns={{
                Member: (member) => <strong title={member.did}>{nameOf(member)}</strong>,
                Role: ({ role }) => role,
                In: ({ cluster }) => cluster ?? WHOLE_ACCOUNT,
                Added: ({ createdAt }) => <Age time={createdAt} />,
              }}
              actions={(member) => (
                <Button
                  variant="quiet"
                  aria-label={`Remove ${nameOf(member)}`}
                  onclick={() => confirmRemove(member)}
                  {...(member.did === account.value?.did ? {} : needsRole("admin", member.cluster))}
                >
                  Remove
                </Button>
              )}
              empty="No members."
            />
          ))}
        </Card>
        {invitationsCard()}
      </div>
    );
  };
}

function AccessTable({ entries }: { entries: AccessEntry[] }) {
  return (
    <Table
      rows={entries}
      columns={{
        Cluster: ({ cluster }) => cluster ?? "–",
        Kind: ({ kind, authorUnknown }) => (authorUnknown ? `${kind} (author unknown)` : kind),
        Name: ({ namespace, name, id }) => <span title={id}>{namespace ? `${namespace}/${name}` : name}</span>,
      }}
    />
  );
}

function Report({ report: { remainingAccess, revoked, adopted = [], unchecked } }: { report: AccessReport }) {
  return (
    <>
      {revoked.length > 0 && (
        <Card title="Revoked">
          <AccessTable entries={revoked} />
        </Card>
      )}
      {adopted.length > 0 && (
        <Card title="Adopted" description="These are now yours, and keep working.">
          <AccessTable entries={adopted} />
        </Card>
      )}
      {remainingAccess.length > 0 && (
        <Card title="Remaining access" description="These still grant access. Delete those that you do not need.">
          <AccessTable entries={remainingAccess} />
        </Card>
      )}
      {unchecked.length > 0 && (
        <Notice tone="warning">
          These clusters could not be read. Check their bindings and token Secrets: {unchecked.join(", ")}.
        </Notice>
      )}
    </>
  );
}

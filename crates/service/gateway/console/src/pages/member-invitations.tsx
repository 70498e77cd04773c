// The card of the Members page that creates, lists and revokes invitation links.

import { type Invitation, invitations } from "../api/invitations";
import { ROLES, type Role } from "../api/members";
import { Fragment, type View, h } from "../core/dom";
import { formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { Button, Field, Select, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Card, whenLoaded } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";

/** Not a valid name of a cluster. */
export const WHOLE_ACCOUNT = "The whole account";
const POLL_INTERVAL_MS = 10_000;
const DAY_SECONDS = 86_400;
const LIFETIME_DAYS = { "1 day": 1, "7 days": 7, "30 days": 30 };
type Lifetime = keyof typeof LIFETIME_DAYS;

/** `scopes` returns `WHOLE_ACCOUNT` and the names of the clusters. */
export function createInvitationsCard(lifetime: AbortSignal, scopes: () => string[]): View {
  const list = new Poller(lifetime, invitations.list, POLL_INTERVAL_MS);
  let created: { id: string; url: string } | undefined;

  function openCreateDialog() {
    const form = { role: "view" as Role, scope: WHOLE_ACCOUNT, expiry: "7 days" as Lifetime, returnTo: "" };
    const expiries = Object.keys(LIFETIME_DAYS) as Lifetime[];
    openDialog({
      title: "Create an invitation link",
      description: "The first person who signs in and accepts the link gets the role. The operator must admit them.",
      fields: () => (
        <>
          <Select label="Role" options={ROLES} value={form.role} onChange={(role) => (form.role = role)} />
          <Select label="In" options={scopes()} value={form.scope} onChange={(scope) => (form.scope = scope)} />
          <Select label="Expires in" options={expiries} value={form.expiry} onChange={(days) => (form.expiry = days)} />
          <Field
            id="return-to"
            label="Page to open"
            hint="Optional. A URL of a shared cluster, such as a private preview, or a path such as /#/clusters/shop."
            {...bind(form, "returnTo")}
          />
        </>
      ),
      submitLabel: "Create link",
      submit: async () => {
        created = await invitations.create({
          role: form.role,
          cluster: form.scope === WHOLE_ACCOUNT ? undefined : form.scope,
          ttlSeconds: LIFETIME_DAYS[form.expiry] * DAY_SECONDS,
          returnTo: form.returnTo.trim() || undefined,
        });
        await list.refresh();
      },
    });
  }

  const confirmRevoke = ({ id }: Invitation) =>
    openDialog({
      title: "Revoke this invitation?",
      description: "Its link stops working at once.",
      submitLabel: "Revoke",
      destructive: true,
      submit: async () => {
        await invitations.revoke(id);
        await list.refresh();
      },
    });

  return () => (
    <Card
      title="Invitations"
      description="A link also works for a person who has never signed in here."
      actions={
        <Button icon="plus" onclick={openCreateDialog}>
          Create a link
        </Button>
      }
    >
      {created && list.value?.invitations.some(({ id }) => id === created?.id) && (
        <div class="card-body stack tight">
          <Snippet label="the invitation link" text={created.url} />
          <p class="hint">Copy the link now. It is not shown again.</p>
        </div>
      )}
      {whenLoaded(list, (loaded) => (
        <Table
          rows={loaded.invitations}
          rowKey={({ id }) => id}
          columns={{
            ID: ({ id }) => <code>{id}</code>,
            Role: ({ role }) => role,
            In: ({ cluster }) => cluster ?? WHOLE_ACCOUNT,
            Created: ({ createdAt }) => <Age time={createdAt} />,
            Expires: ({ expiresAt }) => formatDate(expiresAt),
          }}
          actions={(invitation) => (
            <Button variant="quiet" aria-label={`Revoke ${invitation.id}`} onclick={() => confirmRevoke(invitation)}>
              Revoke
            </Button>
          )}
          empty="No open invitations."
        />
      ))}
    </Card>
  );
}

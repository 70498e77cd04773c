// The card of the Access tab that creates, lists and revokes share links and header secrets.

import {
  type ClusterAccess,
  type Credential,
  type CredentialKind,
  SECRET_HEADER,
  clusterAccess,
  shareLink,
} from "../api/access";
import { apps } from "../api/deploy";
import { members } from "../api/members";
import { accountName } from "../api/names";
import { needsRole } from "../api/roles";
import { linkPages } from "../apps/link-pages";
import { Fragment, type View, h, redraw } from "../core/dom";
import { formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { Button, Field, Select, Suggestions, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import type { TabContext } from "./tab";

const LIST_INTERVAL_MS = 60_000;
const DAY_SECONDS = 86_400;
const TTL_SECONDS = {
  "In 1 hour": 3600,
  "In 1 day": DAY_SECONDS,
  "In 7 days": 7 * DAY_SECONDS,
  "In 30 days": 30 * DAY_SECONDS,
  "In 1 year": 365 * DAY_SECONDS,
  Never: undefined,
};
type Expiry = keyof typeof TTL_SECONDS;
const SECRET_EXPIRIES = Object.keys(TTL_SECONDS) as Expiry[];
const LINK_EXPIRIES = SECRET_EXPIRIES.filter((expiry) => expiry !== "Never");
const KIND_LABELS: Record<CredentialKind, string> = { link: "Share link", secret: "Header secret" };

interface CredentialForm {
  name: string;
  expiry: Expiry;
}

function CredentialFields({ form, expiries }: { form: CredentialForm; expiries: Expiry[] }) {
  return (
    <>
      <Field id="credential-name" label="Name" required {...bind(form, "name")} />
      <Select label="Expires" options={expiries} value={form.expiry} onChange={(expiry) => (form.expiry = expiry)} />
    </>
  );
}

export function createShareLinksCard({ lifetime, name, cluster }: TabContext, settings: Poller<ClusterAccess>): View {
  const team = new Poller(lifetime, members.list, LIST_INTERVAL_MS);
  const appList = new Poller(lifetime, (signal) => apps.listIn(name, signal), LIST_INTERVAL_MS);
  let created: { id: string; label: string; text: string } | undefined;

  function create(kind: CredentialKind, form: CredentialForm, page?: string) {
    const ttlSeconds = TTL_SECONDS[form.expiry];
    return clusterAccess.createCredential(name, { kind, name: form.name.trim(), ttlSeconds, page });
  }

  function openLinkDialog() {
    const subdomainUrl = cluster().status?.ingressUrl ?? "";
    const form = { name: "", expiry: "In 7 days" as Expiry, page: subdomainUrl };
    let appUrls: string[] = [];
    async function suggestApps() {
      appUrls = linkPages((await apps.listIn(name, lifetime)).apps, settings.value?.access === "private");
      if (form.page === subdomainUrl) form.page = appUrls[0] ?? subdomainUrl;
      redraw();
    }
    // A stopped cluster lists no apps, and the user can enter any of its URLs.
    suggestApps().catch(() => undefined);
    openDialog({
      title: "Create a share link",
      description: "Its holder needs no sign-in for this page's host name, or for URLs that only the cluster keeps private.",
      fields: () => (
        <>
          <CredentialFields form={form} expiries={LINK_EXPIRIES} />
          <Field id="link-page" label="Page to open" list="link-pages" required {...bind(form, "page")} />
          <Suggestions id="link-pages" values={appUrls} />
        </>
      ),
      submitLabel: "Create link",
      submit: async () => {
        const page = form.page.trim();
        const { credential, token } = await create("link", form, page);
        created = { id: credential.id, label: "the share link", text: shareLink(new URL(page), token) };
        await settings.refresh();
      },
    });
  }

  function openSecretDialog() {
    const form: CredentialForm = { name: "", expiry: "Never" };
    openDialog({
      title: "Create a header secret",
      description: `A script or a monitor sends it in the header ${SECRET_HEADER}, which the app does not receive.`,
      fields: () => <CredentialFields form={form} expiries={SECRET_EXPIRIES} />,
      submitLabel: "Create secret",
      submit: async () => {
        const { credential, token } = await create("secret", form);
        created = { id: credential.id, label: "the header", text: `${SECRET_HEADER}: ${token}` };
        await settings.refresh();
      },
    });
  }

  const confirmRevoke = (credential: Credential) =>
    openDialog({
      title: `Revoke ${credential.name}?`,
      description: "It stops working, also for the visitors who have already used it.",
      submitLabel: "Revoke",
      destructive: true,
      submit: async () => {
        await clusterAccess.revokeCredential(name, credential.id);
        if (created?.id === credential.id) created = undefined;
        await settings.refresh();
      },
    });

  function author({ createdBy }: Credential) {
    if (!createdBy) return "The owner";
    const member = team.value?.members.find(({ did }) => did === createdBy);
    return (
      <span title={createdBy}>
        {accountName(member ?? {}, createdBy)}
        {team.value && !member && <strong> (removed)</strong>}
      </span>
    );
  }

  return () => {
    const hasPrivateUrl = appList.value?.apps.some((app) => app.hasPrivateUrl) ?? false;
    const isPrivate = settings.value?.access === "private" || hasPrivateUrl;
    const credentials = settings.value?.credentials ?? [];
    if (!isPrivate && credentials.length === 0 && !created) return null;
    const permission = needsRole("admin", name);
    return (
      <Card
        title="Share links and header secrets"
        description={
          isPrivate ? "They admit visitors who are not members." : "They apply again if the cluster becomes private."
        }
        actions={
          isPrivate && [
            <Button icon="plus" onclick={openLinkDialog} {...permission}>
              New share link
            </Button>,
            <Button icon="key" onclick={openSecretDialog} {...permission}>
              New header secret
            </Button>,
          ]
        }
      >
        {created && (
          <div class="card-body stack tight">
            <Snippet label={created.label} text={created.text} />
            <p class="hint">Copy {created.label} now. It is not shown again.</p>
          </div>
        )}
        <Table
          rows={credentials}
          rowKey={({ id }) => id}
          columns={{
            Name: (credential) => <strong title={credential.id}>{credential.name}</strong>,
            Kind: ({ kind }) => KIND_LABELS[kind],
            Author: author,
            Expires: ({ expiresAt }) => (expiresAt ? formatDate(expiresAt) : "Never"),
          }}
          actions={(credential) => (
            <Button
              variant="quiet"
              aria-label={`Revoke ${credential.name}`}
              onclick={() => confirmRevoke(credential)}
              {...permission}
            >
              Revoke
            </Button>
          )}
          empty="No share links or header secrets."
        />
      </Card>
    );
  };
}

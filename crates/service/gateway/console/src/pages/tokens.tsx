// The Tokens page: the tokens and OIDC rules of pipelines, with their authors.

import { accountName } from "../api/names";
import { needsRole } from "../api/roles";
import { ACTIONS, type NewToken, OPENINGS, type Token, type TokenAction, type TokenOpening, tokens } from "../api/tokens";
import { Fragment, type View, h } from "../core/dom";
import { formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { setTitle } from "../core/router";
import { Button, Checkbox, Field, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card, whenLoaded } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";

const POLL_INTERVAL_MS = 10_000;
const DAY_SECONDS = 86_400;
const ACTION_LABELS: Record<TokenAction, string> = {
  deploy: "Deploy apps",
  delete: "Delete apps and clusters",
  push: "Push images",
  test: "Create and use test clusters",
};
const OPENING_LABELS: Record<TokenOpening, string> = {
  public: "Make its copies public",
  outbound: "Let its copies open outside connections",
  cronjobs: "Run the CronJobs of its copies",
};

const patterns = (text: string) => text.split(/[\s,]+/).filter(Boolean);

function Author({ author }: { author: Token["author"] }) {
  return (
    <p class="hint">
      by <span title={author.did}>{accountName(author, author.did)}</span>
      {author.removed && <strong> (removed)</strong>}
    </p>
  );
}

function Scope({ token: { actions, opens = [], clusters, forkSources, images } }: { token: Token }) {
  const lists = Object.entries({ Clusters: clusters, Forks: forkSources, Images: images });
  return [
    <p>{[...actions, ...opens].join(", ") || "read"}</p>,
    lists
      .filter(([, names]) => names.length > 0)
      .map(([label, names]) => (
        <p class="hint">
          {label}: <code>{names.join(", ")}</code>
        </p>
      )),
  ];
}

function Credential({ token: { oidc, audience } }: { token: Token }) {
  if (!oidc) return "Secret";
  const claims = [["iss", oidc.issuer], ["aud", audience], ...Object.entries(oidc.claims)];
  return claims.map((claim) => (
    <p>
      <code>{claim.join("=")}</code>
    </p>
  ));
}

export function createTokensPage(lifetime: AbortSignal): View {
  const list = new Poller(lifetime, tokens.list, POLL_INTERVAL_MS);
  let created: NewToken | undefined;

  function openCreateDialog() {
    const form = { name: "", clusters: "", forkSources: "", images: "", days: "90" };
    const allowed: Record<TokenAction, boolean> = { deploy: false, delete: false, push: false, test: false };
    const opens: Record<TokenOpening, boolean> = { public: false, outbound: false, cronjobs: false };
    openDialog({
      title: "New token",
      description: "Name each cluster or image, or a prefix that ends in *. Without an action, the token only reads.",
      fields: () => (
        <>
          <Field id="token-name" label="Name" placeholder="previews" required {...bind(form, "name")} />
          {ACTIONS.map((action) => (
            <Checkbox state={allowed} name={action}>
              {ACTION_LABELS[action]}
            </Checkbox>
          ))}
          {OPENINGS.map((opening) => (
            <Checkbox state={opens} name={opening}>
              {OPENING_LABELS[opening]}
            </Checkbox>
          ))}
          <Field id="token-clusters" label="Clusters" placeholder="pr-*" {...bind(form, "clusters")} />
          <Field
            id="token-forks"
            label="Clusters to fork"
            hint="The token can read their data and secrets."
            {...bind(form, "forkSources")}
          />
          <Field id="token-images" label="Images to push" placeholder="shop:pr-*" {...bind(form, "images")} />
          <Field
            id="token-days"
            label="Lifetime (days)"
            type="number"
            min="1"
            required
            {...bind(form, "days")}
          />
        </>
      ),
      submitLabel: "Create token",
      submit: async () => {
        created = await tokens.create({
          name: form.name.trim(),
          actions: ACTIONS.filter((action) => allowed[action]),
          opens: OPENINGS.filter((opening) => opens[opening]),
          clusters: patterns(form.clusters),
          forkSources: patterns(form.forkSources),
          images: patterns(form.images),
          ttlSeconds: Number(form.days) * DAY_SECONDS,
        });
        await list.refresh();
      },
    });
  }

  const confirmRevoke = ({ id, name }: Token) =>
    openDialog({
      title: `Revoke ${name}?`,
      description: "Its pipelines lose their access at once, and its kubeconfigs are revoked. Its previews stay.",
      submitLabel: "Revoke",
      destructive: true,
      submit: async () => {
        await tokens.revoke(id);
        if (created?.id === id) created = undefined;
        await list.refresh();
        toast("Token revoked.");
      },
    });

  return () => {
    setTitle("Tokens");
    return (
      <div key="tokens" class="stack tokens">
        <header class="row spread">
          <h1>Tokens</h1>
          <Button variant="primary" icon="plus" onclick={openCreateDialog} {...needsRole("admin")}>
            New token
          </Button>
        </header>
        {created && (
          <Card
            title={`Copy the token ${created.name}`}
            description="It is shown only once. Store it as SOCIALWEB_TOKEN."
            actions={<Button onclick={() => (created = undefined)}>Done</Button>}
          >
            <div class="card-body">
              <Snippet label="the token" text={created.token} />
            </div>
          </Card>
        )}
        <Card
          title="Tokens and rules of pipelines"
          description="A member's token ends with their role admin, unless the owner keeps it."
        >
          {whenLoaded(list, (loaded) => (
            <Table
              rows={loaded.tokens}
              rowKey={({ id }) => id}
              columns={{
                Token: ({ name, author }) => [<strong>{name}</strong>, <Author author={author} />],
                Allows: (token) => <Scope token={token} />,
                Credential: (token) => <Credential token={token} />,
                Expires: ({ expiresAt }) => <span class="age">{formatDate(expiresAt)}</span>,
              }}
              actions={(token) => (
                <Button variant="quiet" aria-label={`Revoke ${token.name}`} onclick={() => confirmRevoke(token)}>
                  Revoke
                </Button>
              )}
              empty="No tokens."
            />
          ))}
        </Card>
      </div>
    );
  };
}

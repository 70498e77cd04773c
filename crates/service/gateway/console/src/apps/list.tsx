// The account's apps on the home page.

import type { Account } from "../api/account";
import { type App, apps } from "../api/deploy";
import { type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { appLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { PreviewNote } from "../pages/cluster-actions";
import { Badge, Card, ErrorNotice, WebAddress } from "../ui/display";
import { Table } from "../ui/table";

const POLL_INTERVAL_MS = 10_000;

function statusOf({ failure, asleep, readyReplicas, replicas, pendingRelease }: App): Status {
  if (failure) return { label: "Failed", tone: "bad" };
  if (asleep) return { label: "Sleeping", tone: "neutral" };
  const label = `${readyReplicas}/${replicas} ready`;
  if (readyReplicas < replicas) return { label, tone: "warning" };
  // The ready Pods of a pending release may answer with errors.
  return { label, tone: pendingRelease === undefined ? "good" : "neutral" };
}

export function AppBadges({ app }: { app: App }) {
  return (
    <div class="row">
      <Badge {...statusOf(app)} />
      {app.failedRelease !== undefined && <Badge label={`Release ${app.failedRelease} failed`} tone="warning" />}
      {app.pendingRelease !== undefined && <Badge label={`Release ${app.pendingRelease} pending`} tone="warning" />}
    </div>
  );
}

/** Renders nothing for an account without apps. */
export function createAppList(lifetime: AbortSignal, account: Account): View {
  const list = new Poller(lifetime, apps.list, POLL_INTERVAL_MS);
  return () =>
    Boolean(list.value?.apps.length) && (
      <Card title="Apps">
        <ErrorNotice error={list.error} />
        <Table
          rows={list.value?.apps ?? []}
          rowKey={({ cluster, name }) => `${cluster}/${name}`}
          columns={{
            App: (app) => [
              <a href={appLink(app)} aria-label={`App ${app.name} in ${app.cluster}`}>
                {app.name}
              </a>,
              app.failure && <p class="explanation bad">{sentence(app.failure)}</p>,
            ],
            Cluster: ({ cluster }) => [cluster, <PreviewNote account={account} cluster={cluster} />],
            Status: (app) => <AppBadges app={app} />,
            URL: ({ url }) => (url ? <WebAddress url={url} /> : "–"),
          }}
        />
        {list.value?.warnings.map((warning) => (
          <p class="table-note">{sentence(warning)}</p>
        ))}
      </Card>
    );
}

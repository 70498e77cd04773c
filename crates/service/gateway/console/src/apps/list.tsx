// The account's apps on the home page.

import { type App, apps } from "../api/deploy";
import { type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { appLink } from "../core/router";
import { Badge, Card, ErrorNotice, WebAddress } from "../ui/display";
import { Table } from "../ui/table";

const POLL_INTERVAL_MS = 10_000;

export function PodsBadge({ app: { asleep, readyReplicas, replicas } }: { app: App }) {
  if (asleep) return <Badge label="Sleeping" tone="neutral" />;
  return <Badge label={`${readyReplicas}/${replicas} ready`} tone={readyReplicas < replicas ? "warning" : "good"} />;
}

/** Renders nothing for an account without apps. */
export function createAppList(lifetime: AbortSignal): View {
  const list = new Poller(lifetime, apps.list, POLL_INTERVAL_MS);
  return () =>
    Boolean(list.value?.apps.length) && (
      <Card title="Apps">
        <ErrorNotice error={list.error} />
        <Table
          rows={list.value?.apps ?? []}
          rowKey={({ cluster, name }) => `${cluster}/${name}`}
          columns={{
            App: (app) => (
              <a href={appLink(app)} aria-label={`App ${app.name} in ${app.cluster}`}>
                {app.name}
              </a>
            ),
            Cluster: ({ cluster }) => cluster,
            Pods: (app) => <PodsBadge app={app} />,
            URL: ({ url }) => (url ? <WebAddress url={url} /> : "–"),
          }}
        />
        {list.value?.warnings.map((warning) => (
          <p class="table-note">{sentence(warning)}</p>
        ))}
      </Card>
    );
}

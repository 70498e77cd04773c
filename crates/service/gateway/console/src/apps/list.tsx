// The apps of an account on the home page, and those of a cluster on its Overview.

import type { Account } from "../api/account";
import { type App, type AppDetails, apps } from "../api/deploy";
import { type Child, type View, h } from "../core/dom";
import { plural, sentence } from "../core/format";
import { Poller } from "../core/poller";
import { appLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { PreviewNote } from "../pages/cluster-actions";
import { Badge, Card, ErrorNotice, WebAddress } from "../ui/display";
import { Table } from "../ui/table";

const POLL_INTERVAL_MS = 10_000;

function statusOf({ failure, asleep, readyReplicas, replicas, pendingRelease, runsOnce }: App): Status {
  if (failure) return { label: "Failed", tone: "bad" };
  if (runsOnce && pendingRelease !== undefined) return { label: "Not completed", tone: "neutral" };
  if (runsOnce) return { label: "Completed", tone: "good" };
  if (asleep) return { label: "Sleeping", tone: "neutral" };
  const label = `${readyReplicas}/${replicas} ready`;
  if (readyReplicas < replicas) return { label, tone: "warning" };
  // The ready Pods of a pending release may answer with errors.
  return { label, tone: pendingRelease === undefined ? "good" : "neutral" };
}

export function AppBadges({ app }: { app: App & Pick<AppDetails, "crash"> }) {
  // No earlier release of a one-time service runs in place of one that has failed.
  const hasFailedRun = app.runsOnce && app.failedRelease !== undefined;
  return (
    <div class="row">
      {!hasFailedRun && <Badge {...statusOf(app)} />}
      {app.crash && <Badge label={plural(app.crash.restarts, "restart")} tone="warning" />}
      {app.failedRelease !== undefined && <Badge label={`Release ${app.failedRelease} failed`} tone="warning" />}
      {app.pendingRelease !== undefined && <Badge label={`Release ${app.pendingRelease} pending`} tone="warning" />}
    </div>
  );
}

/** Shows an app's URL, or the reason that it has none. */
export function AppAddress({ app }: { app: App }) {
  if (app.url) return <WebAddress url={app.url} />;
  return <span class="muted">{app.runsOnce ? "One-time service" : "No URL"}</span>;
}

/** A cluster has at most one project, whose services precede its other apps. */
function compareApps(one: App, other: App): number {
  if (one.cluster !== other.cluster) return one.cluster.localeCompare(other.cluster);
  if (Boolean(one.project) !== Boolean(other.project)) return one.project ? -1 : 1;
  return one.name.localeCompare(other.name);
}

function projectColumn(rows: App[]): Record<string, (app: App) => string> {
  if (!rows.some(({ project }) => project)) return {};
  return { Project: ({ project }) => project ?? "–" };
}

function clusterColumn(account: Account): Record<string, (app: App) => Child> {
  return { Cluster: ({ cluster }) => [cluster, <PreviewNote account={account} cluster={cluster} />] };
}

/** Lists the apps of one cluster, or else of the account. Renders nothing if there are none. */
export function createAppList(lifetime: AbortSignal, account: Account, onlyCluster?: string): View {
  const load = (signal: AbortSignal) => (onlyCluster ? apps.listIn(onlyCluster, signal) : apps.list(signal));
  const list = new Poller(lifetime, load, POLL_INTERVAL_MS);
  return () =>
    Boolean(list.value?.apps.length) && (
      <Card title="Apps">
        <ErrorNotice error={list.error} />
        <Table
          rows={list.value?.apps.toSorted(compareApps) ?? []}
          rowKey={({ cluster, name }) => `${cluster}/${name}`}
          columns={{
            App: (app) => [
              <a href={appLink(app)} aria-label={`App ${app.name} in ${app.cluster}`}>
                {app.name}
              </a>,
              app.failure && <p class="explanation bad">{sentence(app.failure)}</p>,
            ],
            ...projectColumn(list.value?.apps ?? []),
            ...(onlyCluster ? {} : clusterColumn(account)),
            Status: (app) => <AppBadges app={app} />,
            URL: (app) => <AppAddress app={app} />,
          }}
        />
        {list.value?.warnings.map((warning) => (
          <p class="table-note">{sentence(warning)}</p>
        ))}
      </Card>
    );
}

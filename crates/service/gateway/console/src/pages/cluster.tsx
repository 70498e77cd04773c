// The page of one cluster: its header, the tab bar and the selected tab.

import { type Account, clusterState } from "../api/account";
import type { Cluster } from "../api/gateway";
import { pollHealth, problemsOf } from "../api/health";
import { type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Outlet } from "../core/outlet";
import { clusterLink, currentRoute, setTitle } from "../core/router";
import { findCondition } from "../kubernetes/status";
import { accessTab, openDownloadDialog } from "../tabs/access";
import { applyTab } from "../tabs/apply";
import { backupsTab } from "../tabs/backups";
import { eventsTab } from "../tabs/events";
import { logsTab } from "../tabs/logs";
import { marketTab } from "../tabs/market";
import { objectsTab } from "../tabs/objects";
import { overviewTab } from "../tabs/overview";
import { secretsTab } from "../tabs/secrets";
import { settingsTab } from "../tabs/settings";
import type { Tab } from "../tabs/tab";
import { workloadsTab } from "../tabs/workloads";
import { Button } from "../ui/controls";
import { Empty, Notice } from "../ui/display";
import { toastError } from "../ui/toast";
import { AccessBadge } from "./access-choice";
import { ClusterBadge, StartStopButton } from "./cluster-actions";

const TABS: Tab[] = [
  overviewTab,
  workloadsTab,
  objectsTab,
  logsTab,
  eventsTab,
  marketTab,
  applyTab,
  secretsTab,
  accessTab,
  backupsTab,
  settingsTab,
];

/** The length of `clusters/CLUSTER/objects/KIND/NAMESPACE/NAME`. */
const OBJECT_ROUTE_SEGMENTS = 6;

export function createClusterPage(pageLifetime: AbortSignal, account: Account, initial: Cluster): View {
  const { name, uid } = initial.metadata;
  const cluster = () => account.value?.clusters.find(({ metadata }) => metadata.uid === uid) ?? initial;
  const health = pollHealth(pageLifetime);
  const problems = () => problemsOf(health, name);
  const outlet = new Outlet(pageLifetime);

  function content(tab: Tab) {
    const state = clusterState(cluster());
    if (state === "Ready" || (state === "Stopped" && tab.availableWhenStopped)) {
      return outlet.render(`${tab.id}/${state}`, (lifetime) =>
        tab.create({ lifetime, account, name, cluster, problems }),
      );
    }
    outlet.clear();
    return (
      <div class="card">
        {state === "Stopped" ? (
          <Empty icon="pause" title="This cluster is stopped">
            Its objects and volumes are kept. Start the cluster to use this tab.
          </Empty>
        ) : (
          <Empty icon="trash" title="This cluster is being deleted">
            {sentence(findCondition(cluster(), "Ready")?.message ?? "")}
          </Empty>
        )}
      </div>
    );
  }

  return () => {
    const tabs = TABS.filter(
      (tab) => (tab !== marketTab || account.value?.market) && (tab !== backupsTab || account.value?.backups),
    );
    const tab = tabs.find(({ id }) => id === currentRoute().segments[2]) ?? overviewTab;
    const state = clusterState(cluster());
    const offline = findCondition(cluster(), "Offline");
    // The page of an object sets its own title.
    if (tab !== objectsTab || currentRoute().segments.length < OBJECT_ROUTE_SEGMENTS) setTitle(tab.title, name);
    return (
      <div key={uid} class="stack">
        <header class="row spread">
          <div class="row">
            <h1>{name}</h1>
            <ClusterBadge cluster={cluster()} health={health} />
            <AccessBadge cluster={cluster()} />
          </div>
          <div class="row">
            {state !== "Deleting" && (
              <StartStopButton
                account={account}
                cluster={cluster()}
                variant={state === "Stopped" ? "primary" : undefined}
              />
            )}
            {state === "Ready" && (
              <Button variant="primary" icon="download" onclick={() => void openDownloadDialog(name).catch(toastError)}>
                Download kubeconfig
              </Button>
            )}
          </div>
        </header>
        {offline && <Notice tone="bad">{sentence(offline.message ?? "")}</Notice>}
        <nav class="tabs" aria-label="Cluster">
          {tabs.map(({ id, title }) => (
            <a href={clusterLink(name, id)} aria-current={id === tab.id && "page"}>
              {title}
            </a>
          ))}
        </nav>
        <div key={tab.id} class="stack">
          {content(tab)}
        </div>
      </div>
    );
  };
}

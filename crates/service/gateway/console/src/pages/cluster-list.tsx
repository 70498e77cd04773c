// The home page: the account's usage, apps and clusters, or the deploy form while it has none.

import { isPrivate } from "../api/access";
import { type Account, type AccountState, clusterState } from "../api/account";
import type { Cluster, Resources } from "../api/gateway";
import { type Health, pollHealth, problemsOf } from "../api/health";
import { needsRole, needsRoleInAnyCluster } from "../api/roles";
import { selectedOwner } from "../api/selection";
import { createAppList } from "../apps/list";
import { type View, h } from "../core/dom";
import { formatBytes, formatNumber } from "../core/format";
import { backupsLink, clusterLink, deployLink, setTitle } from "../core/router";
import { Button, ButtonLink, IconButton } from "../ui/controls";
import { Age, Card, Stat } from "../ui/display";
import { Icon } from "../ui/icon";
import { Table } from "../ui/table";
import { ClusterBadge, PreviewNote, StartStopButton, openCreateDialog, openDeleteDialog } from "./cluster-actions";
import { openImportDialog } from "./cluster-copies";
import { createDeployForm } from "./deploy";
import { ProblemLine } from "./problems";
import { SignInRenewal } from "./sign-in-renewal";

/** The fraction of a limit at which its meter changes colour. */
const WARNING_THRESHOLD = 0.9;
/** The number of problems that a cluster's row lists. Its Overview tab has all of them. */
const MAX_LISTED_PROBLEMS = 3;

export function createHomePage(lifetime: AbortSignal, account: Account): View {
  const health = pollHealth(lifetime);
  const appList = createAppList(lifetime, account);
  // Stays once it is shown, so that its input and errors survive the creation of a cluster.
  let form: View | undefined;
  return () => {
    const state = account.value;
    if (!state) return null;
    setTitle("Clusters");
    const isNew = state.clusters.length === 0;
    if (isNew) form ??= createDeployForm(lifetime, account);
    return (
      <div key="clusters" class="stack">
        <Header account={account} state={state} />
        <SignInRenewal session={state} subject="nodes" />
        {isNew && (
          <p class="muted">
            No clusters yet. Deploy an image to get one with a URL, or create an empty one for kubectl.
          </p>
        )}
        {form?.()}
        {!selectedOwner && <Usage state={state} />}
        {appList()}
        {!isNew && <ClusterTable account={account} clusters={state.clusters} health={health} />}
      </div>
    );
  };
}

function Usage({ state }: { state: AccountState }) {
  function usage(label: string, resource: keyof Resources, format: (amount: number) => string) {
    const used = state.usage[resource];
    const limit = state.limits[resource];
    if (used === undefined) return undefined;
    if (limit === undefined) return <Stat label={label} value={format(used)} />;
    const fraction = used >= limit ? 1 : used / limit;
    return (
      <Stat label={label} value={format(used)} unit={`of ${format(limit)}`}>
        <svg class={fraction >= WARNING_THRESHOLD ? "meter warning" : "meter"} aria-hidden="true">
          <rect width={`${(fraction * 100).toFixed(1)}%`} height="100%" rx="2.5" />
        </svg>
      </Stat>
    );
  }

  return (
    <section class="card stats" aria-label="Account usage">
      {usage("Clusters", "clusters", formatNumber)}
      {usage("Nodes", "nodes", formatNumber)}
      {usage("Volumes and images", "volumeBytes", formatBytes)}
      {usage("Stored objects", "apiBytes", formatBytes)}
    </section>
  );
}

function Header({ account, state }: { account: Account; state: AccountState }) {
  return (
    <header class="row spread">
      <h1>Clusters</h1>
      <div class="row">
        {state.clusters.length > 0 && (
          <ButtonLink variant="primary" icon="box" href={deployLink()} {...needsRoleInAnyCluster("edit")}>
            Deploy an image
          </ButtonLink>
        )}
        <Button icon="plus" onclick={() => openCreateDialog(account)} {...needsRole("edit")}>
          New cluster
        </Button>
        <Button icon="file" onclick={() => openImportDialog(account)} {...needsRole("admin")}>
          Import
        </Button>
        {(state.backups || !!state.deletedClusters) && (
          <a class="button" href={backupsLink()}>
            <Icon name="clock" />
            {state.backups ? "All backups" : "Deleted clusters"}
          </a>
        )}
      </div>
    </header>
  );
}

function ClusterTable({ account, clusters, health }: { account: Account; clusters: Cluster[]; health: Health }) {
  return (
    <Card title="Clusters">
      <Table
        rows={clusters}
        rowKey={({ metadata }) => metadata.uid}
        columns={{
          Name: ({ metadata: { name } }) => [
            <a href={clusterLink(name)}>{name}</a>,
            <PreviewNote account={account} cluster={name} />,
            problemsOf(health, name)
              .slice(0, MAX_LISTED_PROBLEMS)
              .map((problem) => <ProblemLine cluster={name} problem={problem} />),
          ],
          Status: (cluster) => <ClusterBadge cluster={cluster} health={health} />,
          Access: (cluster) => (isPrivate(cluster) ? "Private" : "Public"),
          Nodes: ({ status }) => status?.nodes ?? 0,
          Created: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
        }}
        actions={(cluster) =>
          clusterState(cluster) !== "Deleting" && [
            <StartStopButton account={account} cluster={cluster} variant="quiet" />,
            <IconButton
              icon="trash"
              label={`Delete ${cluster.metadata.name}`}
              onclick={() => openDeleteDialog(account, cluster.metadata.name)}
              {...needsRole("admin", cluster.metadata.name)}
            />,
          ]
        }
      />
    </Card>
  );
}

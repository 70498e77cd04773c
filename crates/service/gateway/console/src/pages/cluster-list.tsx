// The home page: the account's usage and its clusters.

import { type Account, type AccountState, clusterState } from "../api/account";
import type { Resources } from "../api/gateway";
import { h } from "../core/dom";
import { formatBytes, formatNumber } from "../core/format";
import { backupsLink, clusterLink, setTitle } from "../core/router";
import { Button, IconButton } from "../ui/controls";
import { Age, Empty, Stat } from "../ui/display";
import { Icon } from "../ui/icon";
import { Table } from "../ui/table";
import { ClusterBadge, StartStopButton, openCreateDialog, openDeleteDialog } from "./cluster-actions";
import { openImportDialog } from "./cluster-copies";
import { SignInRenewal } from "./sign-in-renewal";

/** The fraction of a limit at which its meter changes colour. */
const WARNING_THRESHOLD = 0.9;

export function ClusterList({ account, state }: { account: Account; state: AccountState }) {
  setTitle("Clusters");
  const create = () => openCreateDialog(account);

  function usage(label: string, resource: keyof Resources, format: (amount: number) => string) {
    const [used, limit] = [state.usage[resource], state.limits[resource]];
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
    <div key="clusters" class="stack">
      <header class="row spread">
        <h1>Clusters</h1>
        <div class="row">
          <Button variant="primary" icon="plus" onclick={create}>
            New cluster
          </Button>
          <Button icon="file" onclick={() => openImportDialog(account)}>
            Import
          </Button>
          {state.backups && (
            <a class="button" href={backupsLink()}>
              <Icon name="clock" />
              All backups
            </a>
          )}
        </div>
      </header>
      <SignInRenewal session={state} subject="nodes" />
      <section class="card stats" aria-label="Account usage">
        {usage("Clusters", "clusters", formatNumber)}
        {usage("Nodes", "nodes", formatNumber)}
        {usage("Volumes", "volumeBytes", formatBytes)}
        {usage("Stored objects", "apiBytes", formatBytes)}
      </section>
      <div class="card">
        <Table
          rows={state.clusters}
          rowKey={({ metadata }) => metadata.uid}
          columns={{
            Name: ({ metadata }) => <a href={clusterLink(metadata.name)}>{metadata.name}</a>,
            Status: (cluster) => <ClusterBadge cluster={cluster} />,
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
              />,
            ]
          }
          empty={
            <Empty
              icon="server"
              title="No clusters yet"
              action={<Button onclick={create}>Create your first cluster</Button>}
            >
              A cluster is ready as soon as you create it, and uses no nodes until you run a Pod.
            </Empty>
          }
        />
      </div>
    </div>
  );
}

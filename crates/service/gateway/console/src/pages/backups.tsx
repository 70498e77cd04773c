// The scheduled backups of the account's clusters, including deleted ones.

import type { Account } from "../api/account";
import { type Backup, gateway } from "../api/gateway";
import { needsRole } from "../api/roles";
import { type View, h } from "../core/dom";
import { formatDate, formatDuration, formatTime } from "../core/format";
import { Poller } from "../core/poller";
import { backupsLink, setTitle } from "../core/router";
import { Button } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Badge, Card, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { hasCluster } from "./cluster-actions";
import { openMomentDialog, openRestoreDialog, openRestoreInPlaceDialog } from "./cluster-copies";

/** Each poll makes the server list its backup storage. */
const POLL_INTERVAL_MS = 60_000;

function statusBadge({ damaged, incomplete, continuousSince, keptUntil, undoesRestore }: Backup) {
  if (keptUntil) return <Badge label={`Kept until ${formatDate(keptUntil)}`} tone="neutral" />;
  if (damaged) return <Badge label="Damaged" tone="warning" />;
  if (continuousSince) return <Badge label={`Continuous since ${formatTime(continuousSince)}`} tone="neutral" />;
  if (incomplete) return <Badge label="Lacks a volume" tone="warning" />;
  if (undoesRestore) return <Badge label="Complete, undoes a restore" tone="neutral" />;
  return <Badge label="Complete" tone="good" />;
}

function remarks({ lagSeconds, gaps = [], undoesRestore }: Backup): string[] {
  const lines = gaps.map(({ from, to }) => `No state between ${formatTime(from)} and ${formatTime(to)}`);
  if (lagSeconds !== undefined) lines.unshift(`${formatDuration(Math.max(lagSeconds, 1) * 1000)} behind`);
  if (undoesRestore) lines.push("It has the content that a restore in place replaced");
  return lines;
}

/** Shows all backups of `cluster`, or without one, the newest backup of each cluster. */
export function createBackupList(lifetime: AbortSignal, account: Account, cluster?: string): View {
  const listing = new Poller(lifetime, (signal) => gateway.listBackups(cluster, signal), POLL_INTERVAL_MS);
  const clusterCell = (backup: Backup) => (
    <div class="row">
      <a href={backupsLink(backup.cluster)}>{backup.cluster}</a>
      {!hasCluster(account, backup.cluster) && <Badge label="Deleted" tone="neutral" />}
    </div>
  );
  const columns = {
    ...(cluster ? {} : { Cluster: clusterCell }),
    Backup: ({ id, createdAt }: Backup) => [<strong>{formatDate(createdAt)}</strong>, <p class="hint">{id}</p>],
    Age: ({ createdAt }: Backup) => <Age time={createdAt} />,
    Status: (backup: Backup) => [statusBadge(backup), ...remarks(backup).map((text) => <p class="hint">{text}</p>)],
  };
  const openPurgeDialog = ({ cluster: name, id }: Backup) =>
    openDialog({
      title: `Purge the deleted cluster ${name}?`,
      description:
        "Its objects, vault and volumes are erased, which frees their storage, and it cannot return with its domains, " +
        "members and links. This cannot be undone.",
      submitLabel: "Purge cluster",
      destructive: true,
      submit: async () => {
        await gateway.purgeCluster(name, id);
        await account.refresh();
        if (account.value?.backups || account.value?.deletedClusters) await listing.refresh();
        else location.hash = "#/";
      },
    });
  const restoreButtons = (backup: Backup) => (
    <div class="wide-actions">
      <Button
        variant="quiet"
        icon="clock"
        aria-label={`Restore ${backup.cluster} from ${backup.id} as a copy`}
        onclick={() => openRestoreDialog(account, backup)}
        {...needsRole("admin")}
      >
        Restore
      </Button>
      <Button
        variant="quiet"
        aria-label={`Restore in place: ${backup.cluster} from ${backup.id}`}
        onclick={() => openRestoreInPlaceDialog(account, backup)}
        {...needsRole("admin")}
      >
        Restore in place
      </Button>
      {backup.keptUntil && (
        <Button
          variant="quiet"
          aria-label={`Purge ${backup.cluster} (${backup.id})`}
          onclick={() => openPurgeDialog(backup)}
          {...needsRole("admin")}
        >
          Purge
        </Button>
      )}
      {backup.continuousSince && (
        <Button
          variant="quiet"
          aria-label={`Choose a time for ${backup.cluster}`}
          onclick={() => openMomentDialog(account, backup)}
          {...needsRole("admin")}
        >
          Choose a time
        </Button>
      )}
    </div>
  );

  return () => (
    <Card
      title={cluster ? "Backups" : "Newest backup of each cluster"}
      description={
        cluster
          ? "The operator sets their schedule and retention. A restore creates a new cluster, unless it is in place."
          : "Select a cluster to see its earlier backups. A deleted cluster is listed until its backups expire."
      }
    >
      {whenLoaded(listing, ({ backups }) => (
        <Table
          rows={backups}
          rowKey={(backup) => `${backup.cluster}/${backup.id}`}
          columns={columns}
          actions={restoreButtons}
          empty="No backups yet. A new cluster is included from the next scheduled backup."
        />
      ))}
    </Card>
  );
}

export function createBackupsPage(lifetime: AbortSignal, account: Account, cluster?: string): View {
  const list = createBackupList(lifetime, account, cluster);
  const title = cluster ? `Backups of ${cluster}` : "Backups";
  return () => {
    setTitle(title);
    return (
      <div key={title} class="stack">
        <header class="row spread">
          <h1>{title}</h1>
          {cluster && (
            <a class="button" href={backupsLink()}>
              All backups
            </a>
          )}
        </header>
        {list()}
      </div>
    );
  };
}

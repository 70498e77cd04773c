// The controls and dialogs that create, start, stop and delete a cluster.

import { type Account, clusterState, describePreview, findCluster } from "../api/account";
import { type Cluster, gateway } from "../api/gateway";
import { type Health, problemsOf } from "../api/health";
import { ResponseError } from "../api/http";
import { needsRole } from "../api/roles";
import { h } from "../core/dom";
import { clusterLink } from "../core/router";
import { findCondition } from "../kubernetes/status";
import { Button, Checkbox, Field, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge } from "../ui/display";
import { toast, toastError } from "../ui/toast";
import { AccessField } from "./access-choice";
import { problemStatus } from "./problems";

const TONES = { Ready: "good", Stopped: "neutral", Deleting: "warning" } as const;
const SLEEP_BADGES = {
  Asleep: { label: "Asleep", tone: "neutral" },
  Waking: { label: "Waking", tone: "warning" },
  WakeFailed: { label: "Wake failed", tone: "warning" },
} as const;

export function ClusterBadge({ cluster, health }: { cluster: Cluster; health: Health }) {
  const state = clusterState(cluster);
  const problem = problemStatus(problemsOf(health, cluster.metadata.name));
  const offline = findCondition(cluster, "Offline");
  if (state === "Ready" && offline)
    return <Badge label={offline.reason === "ClusterOffline" ? "Offline" : "Site offline"} tone="bad" />;
  if (state === "Ready" && problem) return <Badge {...problem} />;
  if (state === "Ready" && cluster.status?.sleep) return <Badge {...SLEEP_BADGES[cluster.status.sleep.phase]} />;
  // Without a report of its health, the cluster is not known to be well.
  if (state === "Ready" && !health.value)
    return <Badge label={health.error ? "Health unknown" : "Checking"} tone="neutral" />;
  return <Badge label={state} tone={TONES[state]} />;
}

/** Renders nothing for a permanent cluster. */
export function PreviewNote({ account, cluster }: { account: Account; cluster: string }) {
  const description = describePreview(account, cluster);
  return description && <p class="hint">{description}</p>;
}

export function NameField({ form }: { form: { name: string } }) {
  const hint = "Up to 63 lowercase letters, digits and hyphens.";
  return <Field id="name" label="Name" hint={hint} required {...bind(form, "name")} />;
}

export function hasCluster(account: Account, name: string): boolean {
  return findCluster(account, name) !== undefined;
}

export function openCreateDialog(account: Account): void {
  const form = { name: "", access: "public" };
  openDialog({
    title: "New cluster",
    description: "The cluster starts with no nodes. You can change its node sizes and limits later.",
    fields: () => [<NameField form={form} />, <AccessField id="access" form={form} />],
    submitLabel: "Create cluster",
    submit: async () => {
      const name = form.name.trim();
      // createCluster is idempotent, and would start an existing cluster.
      if (hasCluster(account, name)) throw new Error(`This account has a cluster named ${name}. Choose another name.`);
      // An explicit "public" would publish a private cluster that has just taken the name.
      await gateway.createCluster(name, form.access === "private" ? "private" : undefined);
      await account.refresh();
      location.hash = clusterLink(name);
    },
  });
}

export function openDeleteDialog(account: Account, name: string): void {
  const form = { name: "" };
  // The server refuses to delete a cluster that it cannot keep for a restore, unless the request accepts that.
  const purge = { isOffered: false, isAccepted: false };
  openDialog({
    title: `Delete ${name}?`,
    description:
      "Its apps, objects, vault, volumes and logs are deleted. Its URLs, domains, kubeconfigs, share links and header " +
      "secrets stop working, and the roles and invitations for this cluster end. " +
      "If it has volumes and no expiry, you can restore it for 7 days, and its volumes count toward your limit. " +
      "It is erased earlier if the server's disk becomes nearly full." +
      (account.value?.backups ? " Its backups remain until they expire." : ""),
    fields: () => [
      <Field id="name" label={`Type “${name}” to confirm`} {...bind(form, "name")} />,
      purge.isOffered && (
        <Checkbox state={purge} name="isAccepted">
          Purge it if it cannot be kept
        </Checkbox>
      ),
    ],
    submitLabel: "Delete cluster",
    destructive: true,
    canSubmit: () => form.name.trim() === name,
    submit: async () => {
      await gateway.deleteCluster(name, purge.isAccepted).catch((error: unknown) => {
        purge.isOffered ||= error instanceof ResponseError && error.reason === "CannotKeep";
        throw error;
      });
      location.hash = "#/";
      toast(`Deleting ${name}.`);
      await account.refresh();
    },
  });
}

export function StartStopButton(props: { account: Account; cluster: Cluster; variant?: "primary" | "quiet" }) {
  const { account, cluster, variant } = props;
  const { name } = cluster.metadata;
  const start = () => gateway.controlPlaneUp(name).then(() => account.refresh(), toastError);
  const stop = () =>
    openDialog({
      title: `Stop ${name}?`,
      description:
        "Its Pods are terminated and its nodes are released. Pods without a controller are lost. " +
        "Its API is unavailable until you start it again. Objects and volumes are kept.",
      submitLabel: "Stop cluster",
      submit: () => gateway.controlPlaneDown(name).then(() => account.refresh()),
    });
  return clusterState(cluster) === "Stopped" ? (
    <Button
      variant={variant}
      icon="play"
      aria-label={`Start ${name}`}
      onclick={() => void start()}
      {...needsRole("edit", name)}
    >
      Start
    </Button>
  ) : (
    <Button variant={variant} icon="pause" aria-label={`Stop ${name}`} onclick={stop} {...needsRole("admin", name)}>
      Stop
    </Button>
  );
}

// The page of one secret in the Secrets tab: its versions, and the values of one of them on request.

import { needsRole } from "../api/roles";
import { type SecretName, type SecretValues, type SecretVersion, type VersionInfo, secrets } from "../api/secrets";
import { Action } from "../core/action";
import { Fragment, type View, h } from "../core/dom";
import { Poller } from "../core/poller";
import { clusterLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Badge, Card, ErrorNotice, whenLoaded } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";
import { describeBinary, openSecretEditor, toEntries } from "./secret-editor";

/** Longer than the default, because each poll reads from the vault's storage. */
export const POLL_INTERVAL_MS = 15_000;

export const STATUSES: Record<VersionInfo["state"], Status> = {
  active: { label: "Active", tone: "good" },
  deleted: { label: "Deleted", tone: "neutral" },
  destroyed: { label: "Destroyed", tone: "bad" },
};

export function createSecretPage(lifetime: AbortSignal, name: SecretName): View {
  const history = new Poller(lifetime, (signal) => secrets.history(name, signal), POLL_INTERVAL_MS);
  const newest = () => history.value?.versions.at(-1);
  const action = new Action();
  /** Values are fetched only on request, and dropped when they are hidden. */
  let revealed: { version: number; values: SecretValues } | undefined;
  document.addEventListener("visibilitychange", () => (revealed = undefined), { signal: lifetime });

  const changed = async (message: string) => {
    revealed = undefined;
    await history.refresh();
    toast(message);
  };

  const reveal = (version: number) =>
    action.run(async () => (revealed = { version, values: await secrets.get(name, version) }));

  const edit = () =>
    action.run(async () => {
      await history.refresh();
      const base = newest();
      if (!base) return;
      const values = base.state === "active" ? await secrets.get(name, base.version) : undefined;
      if (lifetime.aborted) return;
      openSecretEditor({ name, version: base.version, values, onSaved: () => changed("Version saved.") });
    });

  const setDeleted = (operation: "delete" | "undelete", version: number) =>
    action.run(async () => {
      await secrets.change(operation, name, version);
      await changed(`Version ${version} ${operation}d.`);
    });

  const confirmRollback = (version: number, cas: number) =>
    openDialog({
      title: `Roll back to version ${version}?`,
      description: `Its keys and values become version ${cas + 1}.`,
      submitLabel: "Roll back",
      submit: () => secrets.rollback(name, version, cas).then(() => changed(`Rolled back to version ${version}.`)),
    });

  const confirmDestroy = (version: number) =>
    openDialog({
      title: `Destroy version ${version}?`,
      description: "Its values are erased. This cannot be undone.",
      submitLabel: "Destroy",
      destructive: true,
      submit: () => secrets.change("destroy", name, version).then(() => changed(`Version ${version} destroyed.`)),
    });

  const confirmPurge = () =>
    openDialog({
      title: `Purge ${name.path}?`,
      description: "The secret and all its versions are erased. This cannot be undone.",
      submitLabel: "Purge",
      destructive: true,
      submit: async () => {
        await secrets.purge(name);
        location.hash = clusterLink(name.cluster, "secrets");
        toast("Secret purged.");
      },
    });

  const versionActions = ({ version, state }: SecretVersion) => {
    const button = (label: string, onclick: () => void, description = label) => (
      <Button variant="quiet" aria-label={`${description} version ${version}`} onclick={onclick}>
        {label}
      </Button>
    );
    const cas = newest()?.version ?? version;
    return (
      <div class="wide-actions">
        {state === "active" && button("Reveal", () => reveal(version))}
        {state === "active" && version < cas && button("Roll back", () => confirmRollback(version, cas), "Roll back to")}
        {state === "active" && button("Delete", () => setDeleted("delete", version))}
        {state === "deleted" && button("Undelete", () => setDeleted("undelete", version))}
        {state === "deleted" && (
          <Button
            variant="quiet"
            aria-label={`Destroy version ${version}`}
            onclick={() => confirmDestroy(version)}
            {...needsRole("admin", name.cluster)}
          >
            Destroy
          </Button>
        )}
      </div>
    );
  };

  const renderValues = ({ version, values }: NonNullable<typeof revealed>) => (
    <Card title={`Values of version ${version}`} actions={<Button onclick={() => (revealed = undefined)}>Hide</Button>}>
      <div class="card-body stack tight">
        {toEntries(values).map(({ key, value, binary }) => [
          <p class="hint">{binary ? `${key} (${describeBinary(value)}, in base64)` : key}</p>,
          <Snippet label={`the value of ${key}`} text={value} />,
        ])}
      </div>
    </Card>
  );

  return () => (
    <>
      <p>
        <a href={clusterLink(name.cluster, "secrets")}>All secrets</a>
      </p>
      <ErrorNotice error={action.error} />
      <Card
        title={name.path}
        description="Up to 10 versions are kept. A deleted version is unreadable until you undelete it."
        actions={
          history.value && [
            <Button icon="trash" onclick={confirmPurge} {...needsRole("admin", name.cluster)}>
              Purge
            </Button>,
            <Button icon="plus" onclick={edit}>
              New version
            </Button>,
          ]
        }
      >
        {whenLoaded(history, ({ versions }) => (
          <Table
            rows={versions.toReversed()}
            rowKey={({ version }) => String(version)}
            columns={{
              Version: ({ version }) => version,
              Status: ({ state }) => <Badge {...STATUSES[state]} />,
              Keys: ({ keys }) => keys.join(", ") || "–",
              Created: ({ createdAt }) => <Age time={createdAt} />,
            }}
            actions={versionActions}
          />
        ))}
      </Card>
      {revealed && renderValues(revealed)}
    </>
  );
}

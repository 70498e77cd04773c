// The dialogs that fork, export, import and restore a cluster.

import { isPrivate } from "../api/access";
import { type Account, findCluster } from "../api/account";
import { type Backup, type CopyOptions, gateway } from "../api/gateway";
import { ResponseError } from "../api/http";
import { h } from "../core/dom";
import { formatDate, formatTime, sentence } from "../core/format";
import { clusterLink } from "../core/router";
import { Checkbox, Field, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { download } from "../ui/export";
import { toast, toastUntilDismissed } from "../ui/toast";
import { AccessField, COPY_DEFAULTS, CopyFields, type CopyForm, toCopyOptions } from "./access-choice";
import { NameField, hasCluster } from "./cluster-actions";

async function openCluster(account: Account, name: string): Promise<void> {
  await account.refresh();
  location.hash = clusterLink(name);
}

export function openForkDialog(account: Account, source: string): void {
  const form: CopyForm & { name: string } = { ...COPY_DEFAULTS, name: "", access: "private" };
  openDialog({
    title: `Fork ${source}`,
    description:
      "The new cluster gets a copy of the objects, Secrets, vault and volumes, and starts their workloads on its own " +
      `nodes. Kubeconfigs of ${source} do not work in it.`,
    fields: () => [<NameField form={form} />, <CopyFields form={form} />],
    submitLabel: "Fork cluster",
    submit: async () => {
      const name = form.name.trim();
      await gateway.forkCluster(source, name, toCopyOptions(form));
      await openCluster(account, name);
    },
  });
}

export function openExportDialog(name: string): void {
  openDialog({
    title: `Export ${name}`,
    description: "The archive contains the cluster's objects, Secrets, vault and volumes, and is not encrypted.",
    submitLabel: "Download archive",
    submit: async () => {
      const { url } = await gateway.createExportLink(name);
      download(url);
      toast("The export has started. The browser's list of downloads shows whether it completes.");
    },
  });
}

export function openImportDialog(account: Account): void {
  const form: CopyForm & { name: string } = { ...COPY_DEFAULTS, name: "", access: "private" };
  let archive: File | undefined;
  const select = (event: Event) => (archive = (event.target as HTMLInputElement).files?.[0]);
  openDialog({
    title: "Import a cluster",
    description:
      "Creates a cluster from an exported archive, and starts its workloads. Keep this page open during the upload.",
    fields: () => [
      <NameField form={form} />,
      <Field id="archive" label="Archive" type="file" required onchange={select} />,
      <CopyFields form={form} />,
    ],
    submitLabel: "Import cluster",
    submit: async () => {
      const name = form.name.trim();
      if (!archive) throw new Error("Choose the archive to import.");
      const { notes = [] } = await gateway.importCluster(name, archive, toCopyOptions(form));
      await openCluster(account, name);
      if (notes.length > 0) toastUntilDismissed(notes.map((note) => sentence(note)).join(" "));
    },
  });
}

/** Returns the value of a `datetime-local` field, which is in the browser's time zone. */
function localTime(time: Date): string {
  return new Date(time.getTime() - time.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/** Finds the moment of the continuous backup for a time, and continues with the dialog that restores it. */
export function openMomentDialog(account: Account, last: Backup): void {
  const since = last.continuousSince ?? last.createdAt;
  const until = Math.max(Date.parse(since), Date.parse(last.createdAt));
  const form = { time: localTime(new Date(until)) };
  const mode = { inPlace: false };
  openDialog({
    title: `Restore ${last.cluster} to a time`,
    description:
      `Choose a time between ${formatTime(since)} and ${formatTime(until)}. ` +
      "The next step shows the last state that was saved before it.",
    fields: () => [
      <Field id="time" label="Time" type="datetime-local" step="1" required {...bind(form, "time")} />,
      <Checkbox state={mode} name="inPlace">
        Restore in place
      </Checkbox>,
    ],
    submitLabel: "Continue",
    submit: async () => {
      const { backups } = await gateway.findMoment(last.cluster, new Date(form.time).toISOString());
      const moment = backups.at(0);
      if (!moment) throw new Error("The server has no state of this time.");
      if (mode.inPlace) openRestoreInPlaceDialog(account, moment);
      else openRestoreDialog(account, moment);
    },
  });
}

export function openRestoreDialog(account: Account, backup: Backup): void {
  const source = backup.cluster;
  const form = {
    name: hasCluster(account, source) ? "" : source,
    stopped: false,
    defaultSettings: false,
    allowMissingVolumes: false,
  };
  const copy = { ...COPY_DEFAULTS };
  // The server can also find that a volume is missing while it restores the cluster.
  let mayLackVolumes = backup.incomplete;
  openDialog({
    title: `Restore ${source}`,
    description:
      `Creates a new cluster with the objects, Secrets, vault and volumes of ${formatDate(backup.createdAt)}, and ` +
      "starts their workloads. No cluster is replaced, and earlier kubeconfigs do not work in the new one.",
    fields: () => [
      <NameField form={form} />,
      <CopyFields form={copy} defaultLabel="Private, or as before under its own name" />,
      <Checkbox state={form} name="stopped">
        Create it stopped
      </Checkbox>,
      <Checkbox state={form} name="defaultSettings">
        Use default settings
      </Checkbox>,
      mayLackVolumes && (
        <Checkbox state={form} name="allowMissingVolumes">
          Allow missing volumes
        </Checkbox>
      ),
    ],
    submitLabel: "Restore cluster",
    submit: async () => {
      const name = form.name.trim();
      const input = { ...form, ...toCopyOptions(copy), source, backup: backup.id, name };
      await gateway.restoreCluster(input).catch((error: unknown) => {
        mayLackVolumes ||= error instanceof ResponseError && error.reason === "MissingVolumes";
        throw error;
      });
      await openCluster(account, name);
    },
  });
}

/** Replaces the content of an existing cluster, or brings back a deleted one at its former URLs. */
export function openRestoreInPlaceDialog(account: Account, backup: Backup): void {
  const name = backup.cluster;
  const exists = hasCluster(account, name);
  const time = formatDate(backup.createdAt);
  const confirmation = { name: "" };
  const form = { stopped: false, defaultSettings: false, allowMissingVolumes: false };
  const copy = { ...COPY_DEFAULTS };
  // The server refuses to put a private backup into a public cluster, unless the request accepts that.
  const publication = { isOffered: false, isAccepted: false };
  const accessOptions = (): CopyOptions => {
    if (!exists) return toCopyOptions(copy);
    return publication.isAccepted ? { access: "public" } : {};
  };
  let mayLackVolumes = backup.incomplete;
  openDialog({
    title: `Restore ${name} in place?`,
    description: exists
      ? `The cluster is stopped and backed up. Its objects, Secrets, vault and volumes are then replaced with those ` +
        `of ${time}, so all later changes are removed. It keeps its URLs, kubeconfigs and settings.`
      : `The deleted cluster returns at its former URLs, with the objects, Secrets, vault and volumes of ${time}. ` +
        "Its earlier kubeconfigs, tokens and share links do not work.",
    fields: () => [
      exists && <Field id="name" label={`Type “${name}” to confirm`} {...bind(confirmation, "name")} />,
      !exists && <AccessField id="copy-access" form={copy} defaultLabel="As before" />,
      publication.isOffered && (
        <Checkbox state={publication} name="isAccepted">
          Make the data public, even if it was private
        </Checkbox>
      ),
      <Checkbox state={form} name="stopped">
        Leave it stopped
      </Checkbox>,
      !exists && (
        <Checkbox state={form} name="defaultSettings">
          Use default settings
        </Checkbox>
      ),
      mayLackVolumes && (
        <Checkbox state={form} name="allowMissingVolumes">
          Allow missing volumes
        </Checkbox>
      ),
    ],
    submitLabel: exists ? "Replace content" : "Restore cluster",
    destructive: exists,
    canSubmit: () => !exists || confirmation.name.trim() === name,
    submit: async () => {
      const input = { ...form, ...accessOptions(), source: name, backup: backup.id, name, inPlace: true };
      const { undoBackup } = await gateway.restoreCluster(input).catch((error: unknown) => {
        mayLackVolumes ||= error instanceof ResponseError && error.reason === "MissingVolumes";
        const isConflict = error instanceof ResponseError && error.code === "Conflict";
        publication.isOffered ||= isConflict && exists && !isPrivate(findCluster(account, name));
        throw error;
      });
      await openCluster(account, name);
      if (undoBackup) toastUntilDismissed(`Restored ${name}. Backup ${undoBackup} has the replaced content.`);
    },
  });
}

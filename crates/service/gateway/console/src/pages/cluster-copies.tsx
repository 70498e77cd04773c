// The dialogs that fork, export and import a cluster.

import type { Account } from "../api/account";
import { gateway } from "../api/gateway";
import { h } from "../core/dom";
import { clusterLink } from "../core/router";
import { Field } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { saveUrl } from "../ui/export";
import { NameField, checkNewName } from "./cluster-actions";

async function openCluster(account: Account, name: string): Promise<void> {
  await account.refresh();
  location.hash = clusterLink(name);
}

export function openForkDialog(account: Account, source: string): void {
  const form = { name: "" };
  openDialog({
    title: `Fork ${source}`,
    description:
      "The new cluster gets a copy of the objects, Secrets, vault and volumes, and starts their workloads on its own " +
      `nodes. Kubeconfigs of ${source} do not work in it.`,
    fields: () => <NameField form={form} />,
    submitLabel: "Fork cluster",
    submit: async () => {
      const name = checkNewName(account, form.name);
      await gateway.forkCluster(source, name);
      await openCluster(account, name);
    },
  });
}

export function openExportDialog(name: string): void {
  openDialog({
    title: `Export ${name}`,
    description:
      "The archive contains the cluster's objects, Secrets, vault and volumes, and is not encrypted. " +
      "The download starts when the volumes have been copied.",
    submitLabel: "Download archive",
    submit: () => Promise.resolve(saveUrl(`${name}.cluster`, gateway.exportClusterUrl(name))),
  });
}

export function openImportDialog(account: Account): void {
  const form = { name: "" };
  let archive: File | undefined;
  const select = (event: Event) => (archive = (event.target as HTMLInputElement).files?.[0]);
  openDialog({
    title: "Import a cluster",
    description: "Creates a cluster from an exported archive, and starts its workloads.",
    fields: () => [
      <NameField form={form} />,
      <Field id="archive" label="Archive" type="file" required onchange={select} />,
    ],
    submitLabel: "Import cluster",
    submit: async () => {
      const name = checkNewName(account, form.name);
      if (!archive) throw new Error("Choose the archive to import.");
      await gateway.importCluster(name, archive);
      await openCluster(account, name);
    },
  });
}

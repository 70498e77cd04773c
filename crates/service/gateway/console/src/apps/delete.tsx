// The dialog that deletes an app, and names what remains of it.

import { type AppDetails, apps } from "../api/deploy";
import { Fragment, h } from "../core/dom";
import { formatBytes } from "../core/format";
import { Checkbox } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Notice } from "../ui/display";
import { toast } from "../ui/toast";

function describeVolume(app: AppDetails, { claim, capacityBytes }: AppDetails["ownVolumes"][number]): string {
  const [path = "not mounted"] = Object.entries(app.volumes).find(([, mounted]) => mounted === claim) ?? [];
  return `${claim} (${path}, ${formatBytes(capacityBytes)})`;
}

export function openDeleteDialog(app: AppDetails, onDeleted: () => void): void {
  const { name, cluster, ownVolumes, secrets, domains } = app;
  const form = { deleteVolumes: false };
  const deletable = ownVolumes.filter(({ isShared }) => !isShared);
  const deletableNames = deletable.map((volume) => describeVolume(app, volume)).join(", ");
  const claims = new Set([...Object.values(app.volumes), ...ownVolumes.map(({ claim }) => claim)]);
  const otherClaims = [...claims].filter((claim) => !deletable.some((volume) => volume.claim === claim));
  const keepsSecrets = () => claims.size > 0 && !form.deleteVolumes;
  openDialog({
    title: `Delete ${name} in ${cluster}?`,
    description: "This stops the app, and deletes its settings, its releases and its log. Its cluster is kept.",
    fields: () => (
      <>
        {domains.length > 0 && <p>It is no longer served at {domains.join(", ")}.</p>}
        {secrets.length > 0 && (
          <p>
            These secrets are {keepsSecrets() ? "kept with its volumes" : "deleted"}: {secrets.join(", ")}.
          </p>
        )}
        {deletable.length > 0 && (
          <>
            <Notice tone="warning">
              {form.deleteVolumes
                ? `These volumes are deleted with their data: ${deletableNames}.`
                : `These volumes stay, and still count against your storage limit: ${deletableNames}. A new app ${name} in this cluster gets their data.`}
            </Notice>
            <Checkbox state={form} name="deleteVolumes">
              Also delete its volumes with their data
            </Checkbox>
          </>
        )}
        {otherClaims.length > 0 && <p>These volumes stay, because they are not its alone: {otherClaims.join(", ")}.</p>}
      </>
    ),
    submitLabel: "Delete app",
    destructive: true,
    submit: async () => {
      await apps.delete({ cluster, name }, form.deleteVolumes);
      onDeleted();
      location.hash = "#/";
      toast(`Deleting ${name}.`);
    },
  });
}

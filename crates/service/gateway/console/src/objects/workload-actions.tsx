// The buttons and dialogs that scale, restart and redeploy a workload.

import { APP_NAMESPACE } from "../api/deploy";
import { objects } from "../api/objects";
import { needsRole } from "../api/roles";
import { Fragment, h } from "../core/dom";
import { plural } from "../core/format";
import { appLink, deployLink } from "../core/router";
import { kindId } from "../kubernetes/resources";
import type { Workload } from "../kubernetes/types";
import { Button, ButtonLink, Field, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { toast } from "../ui/toast";
import { hasRevisions, requireUnpaused } from "./revisions";
import { type Target, referenceTo } from "./target";

const SCALABLE_KINDS = ["Deployment.apps", "StatefulSet.apps", "ReplicaSet.apps", "ReplicationController"];
const MAX_REPLICAS = 2 ** 31 - 1;

/** Renders nothing for other kinds. */
export function WorkloadActions({ target }: { target: Target<Workload> }) {
  const kind = kindId(target.resource);
  const { metadata } = target.object();
  const isApp =
    kind === "Deployment.apps" &&
    metadata.namespace === APP_NAMESPACE &&
    metadata.labels?.["app.kubernetes.io/managed-by"] === "socialweb-computer";
  const app = { cluster: target.cluster, name: metadata.name };
  const permission = needsRole("edit", target.cluster);
  return (
    <>
      {isApp && (
        <>
          <a class="button" href={appLink(app)}>
            Open the app
          </a>
          <ButtonLink href={deployLink(app)} {...permission}>
            Deploy a new version
          </ButtonLink>
        </>
      )}
      {SCALABLE_KINDS.includes(kind) && (
        <Button onclick={() => openScaleDialog(target)} {...permission}>
          Scale
        </Button>
      )}
      {hasRevisions(kind) && (
        <Button onclick={() => openRestartDialog(target)} {...permission}>
          Restart
        </Button>
      )}
    </>
  );
}

function openScaleDialog(target: Target<Workload>): void {
  const { metadata, spec } = target.object();
  const form = { replicas: String(spec.replicas ?? 1) };
  openDialog({
    title: `Scale ${metadata.name}`,
    description: "An autoscaler or an owner that manages this workload will overwrite the number.",
    fields: () => (
      <Field
        id="replicas"
        label="Replicas"
        type="number"
        min="0"
        max={MAX_REPLICAS}
        required
        {...bind(form, "replicas")}
      />
    ),
    submitLabel: "Scale",
    submit: async () => {
      const replicas = Number(form.replicas);
      await objects.patch(target.cluster, referenceTo(target), { patchType: "merge", patch: { spec: { replicas } } });
      toast(`Scaling to ${plural(replicas, "replica")}.`);
    },
  });
}

function openRestartDialog(target: Target<Workload>): void {
  openDialog({
    title: `Restart ${target.object().metadata.name}?`,
    description: "Its Pods are replaced according to its update strategy.",
    submitLabel: "Restart",
    submit: async () => {
      requireUnpaused(target.object());
      const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
      const patch = { spec: { template: { metadata: { annotations } } } };
      await objects.patch(target.cluster, referenceTo(target), { patchType: "merge", patch });
      toast("Restarting.");
    },
  });
}

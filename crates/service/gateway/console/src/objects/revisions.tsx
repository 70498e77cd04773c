// The revisions of a Deployment, StatefulSet or DaemonSet, and the rollback to one of them.

import { type Patch, objects } from "../api/objects";
import { needsRole } from "../api/roles";
import { type View, h } from "../core/dom";
import { type JsonObject, isEqual } from "../editor/merge";
import { labelSelector } from "../kubernetes/selectors";
import type { ControllerRevision, KubeObject, PodTemplate, Workload } from "../kubernetes/types";
import { watch } from "../kubernetes/watch";
import { Button } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge, Card, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";
import { createdColumn } from "./tables";
import { type Target, referenceTo } from "./target";

interface Revision extends KubeObject {
  number: number;
  template?: PodTemplate;
  rollback: Patch;
}

export function hasRevisions(kind: string): boolean {
  return ["Deployment.apps", "StatefulSet.apps", "DaemonSet.apps"].includes(kind);
}

export function requireUnpaused({ spec }: Workload): void {
  if (spec.paused) throw new Error("The Deployment is paused. Remove spec.paused from its YAML first.");
}

function fromReplicaSet({ metadata, spec }: Workload): Revision {
  const template = structuredClone(spec.template);
  delete template?.metadata?.labels?.["pod-template-hash"];
  return {
    metadata,
    number: Number(metadata.annotations?.["deployment.kubernetes.io/revision"] ?? 0),
    template,
    rollback: { patchType: "json", patch: [{ op: "replace", path: "/spec/template", value: template }] },
  };
}

function fromControllerRevision({ metadata, revision, data = {} }: ControllerRevision): Revision {
  return {
    metadata,
    number: revision,
    template: data.spec?.template,
    rollback: { patchType: "strategic", patch: data },
  };
}

/** Names the fields of the Pod template and of its containers that differ, so that revisions can be told apart. */
function changedFields(before: PodTemplate | undefined, after: PodTemplate | undefined): string[] {
  const differences = (a: object = {}, b: object = {}) =>
    Object.keys({ ...a, ...b }).filter((key) => !isEqual((a as JsonObject)[key], (b as JsonObject)[key]));
  const inContainers = (after?.spec?.containers ?? []).flatMap((container, index) =>
    differences(before?.spec?.containers?.[index], container),
  );
  const inSpec = differences(before?.spec, after?.spec).filter(
    (key) => key !== "containers" || inContainers.length === 0,
  );
  return [...new Set([...inContainers, ...inSpec, ...differences(before?.metadata, after?.metadata)])];
}

export function createRevisionsCard(lifetime: AbortSignal, target: Target<Workload>): View {
  const { cluster, resource, object } = target;
  const { namespace, name, uid } = object().metadata;
  const query = { namespace, labelSelector: labelSelector(object().spec.selector ?? {}) };

  const confirmRollback = ({ number, rollback }: Revision) =>
    openDialog({
      title: `Roll ${name} back to revision ${number}?`,
      description: "Its Pod template becomes a new revision. Replicas, Services, Secrets and volumes do not change.",
      submitLabel: "Roll back",
      submit: async () => {
        requireUnpaused(object());
        await objects.patch(cluster, referenceTo(target), rollback);
        toast(`Rolling back to revision ${number}.`);
      },
    });

  function table(all: Revision[]) {
    const owned = all.filter(({ metadata }) => metadata.ownerReferences?.some((owner) => owner.uid === uid));
    const rows = owned.toSorted((a, b) => b.number - a.number);
    const [current] = rows;
    return (
      <Table
        rows={rows}
        rowKey={({ metadata }) => metadata.uid}
        columns={{
          Revision: (revision) => (
            <div class="row">
              <strong>{revision.number}</strong>
              {revision === current && <Badge label="Current" tone="neutral" />}
            </div>
          ),
          Images: ({ template }) => <code>{template?.spec?.containers?.map(({ image }) => image).join(", ")}</code>,
          Changed: (revision) => {
            const previous = rows[rows.indexOf(revision) + 1];
            return previous && changedFields(previous.template, revision.template).join(", ");
          },
          Created: createdColumn,
        }}
        actions={(revision) =>
          revision !== current && (
            <Button
              variant="quiet"
              aria-label={`Roll back to revision ${revision.number}`}
              onclick={() => confirmRollback(revision)}
              {...needsRole("edit", cluster)}
            >
              Roll back
            </Button>
          )
        }
        empty="No revisions yet."
      />
    );
  }

  if (resource.kind === "Deployment") {
    const sets = watch(lifetime, cluster, "ReplicaSet", query);
    return () => <Card title="Revisions">{whenLoaded(sets, (all) => table(all.map(fromReplicaSet)))}</Card>;
  }
  const revisions = watch(lifetime, cluster, "ControllerRevision", query);
  return () => <Card title="Revisions">{whenLoaded(revisions, (all) => table(all.map(fromControllerRevision)))}</Card>;
}

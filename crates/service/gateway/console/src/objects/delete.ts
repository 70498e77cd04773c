// The dialog that deletes an object of any kind.

import { type ObjectReference, gateway } from "../api/gateway";
import { kindId } from "../kubernetes/resources";
import { openDialog } from "../ui/dialog";

const OWNS_PODS = "Its Pods and their logs are deleted too.";

const WARNINGS = new Map([
  ["Pod", "Its containers stop and its logs are deleted. If the Pod has a controller, the controller may replace it."],
  ["Service", "Its address and DNS name stop working."],
  ["Ingress.networking.k8s.io", "Its hosts and paths are no longer served."],
  ["PersistentVolumeClaim", "The volume's data is deleted too, unless its reclaim policy is Retain."],
  ["Namespace", "All objects in it are deleted too, with the data of their volumes."],
  ["CustomResourceDefinition.apiextensions.k8s.io", "All objects of this kind are deleted too."],
  ["PersistentVolume", "Its data is deleted too, unless its reclaim policy is Retain."],
  ["Deployment.apps", "Its Pods, their logs and its earlier revisions are deleted too. Its volume claims stay."],
  [
    "StatefulSet.apps",
    "Its Pods, their logs and its earlier revisions are deleted too. " +
      "So are its volumes, if its persistentVolumeClaimRetentionPolicy says so.",
  ],
  ["DaemonSet.apps", OWNS_PODS],
  ["Job.batch", OWNS_PODS],
  ["CronJob.batch", "Its Jobs, their Pods and their logs are deleted too."],
]);

export function openDeleteObjectDialog(cluster: string, object: ObjectReference): void {
  const { kind, namespace, name } = object;
  openDialog({
    title: `Delete ${kind} ${namespace ? `${namespace}/` : ""}${name}?`,
    description: WARNINGS.get(kindId(object)) ?? "The objects that it owns are deleted too.",
    submitLabel: "Delete",
    destructive: true,
    submit: () => gateway.deleteObject(cluster, object),
  });
}

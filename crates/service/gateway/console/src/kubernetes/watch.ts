// Lists and watches the objects of one kind in all namespaces of a cluster.

import { getJson, withQuery } from "../api/http";
import { streamLines } from "../api/stream";
import { Poller } from "../core/poller";
import type { Ingress, KubeEvent, KubeNode, KubeObject, Pod, Service, VolumeClaim, Workload } from "./types";

const MAX_OBJECTS = 5000;
const WATCH_TIMEOUT_SECONDS = 300;

interface ObjectTypes {
  Pod: Pod;
  Node: KubeNode;
  Event: KubeEvent;
  Service: Service;
  Ingress: Ingress;
  PersistentVolumeClaim: VolumeClaim;
  Deployment: Workload;
  StatefulSet: Workload;
  DaemonSet: Workload;
  Job: Workload;
  CronJob: Workload;
}

export type Kind = keyof ObjectTypes;

export const RESOURCES: Record<Kind, { apiVersion: string; plural: string }> = {
  Pod: { apiVersion: "v1", plural: "pods" },
  Node: { apiVersion: "v1", plural: "nodes" },
  Event: { apiVersion: "v1", plural: "events" },
  Service: { apiVersion: "v1", plural: "services" },
  Ingress: { apiVersion: "networking.k8s.io/v1", plural: "ingresses" },
  PersistentVolumeClaim: { apiVersion: "v1", plural: "persistentvolumeclaims" },
  Deployment: { apiVersion: "apps/v1", plural: "deployments" },
  StatefulSet: { apiVersion: "apps/v1", plural: "statefulsets" },
  DaemonSet: { apiVersion: "apps/v1", plural: "daemonsets" },
  Job: { apiVersion: "batch/v1", plural: "jobs" },
  CronJob: { apiVersion: "batch/v1", plural: "cronjobs" },
};

/** Returns `namespace/name`. */
export function objectKey({ metadata }: KubeObject): string {
  return `${metadata.namespace ?? ""}/${metadata.name}`;
}

/** Tracks the objects, sorted by namespace and name. Lists them again whenever the watch ends. */
export function watch<K extends Kind>(lifetime: AbortSignal, cluster: string, kind: K): Poller<ObjectTypes[K][]> {
  type Item = ObjectTypes[K];
  type List = { metadata: { resourceVersion: string }; items: Item[] };
  const { apiVersion, plural } = RESOURCES[kind];
  const path = `/k8s/${cluster}/${apiVersion === "v1" ? "api" : "apis"}/${apiVersion}/${plural}`;

  return new Poller<Item[]>(lifetime, async (signal, publish) => {
    const list = await getJson<List>(withQuery(path, { limit: MAX_OBJECTS }), signal);
    const objects = new Map(list.items.map((item) => [objectKey(item), item]));
    const sorted = () => [...objects].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, item]) => item);
    publish(sorted());

    const { resourceVersion } = list.metadata;
    const url = withQuery(path, { watch: true, resourceVersion, timeoutSeconds: WATCH_TIMEOUT_SECONDS });
    await streamLines(url, signal, (lines) => {
      for (const line of lines.filter(Boolean)) {
        const { type, object } = JSON.parse(line) as { type: string; object: Item };
        // The server ends the watch after an error, such as an expired resource version.
        if (type === "ERROR") break;
        const key = objectKey(object);
        if (type === "DELETED") objects.delete(key);
        else if (objects.has(key) || objects.size < MAX_OBJECTS) objects.set(key, object);
      }
      publish(sorted());
    });
    return sorted();
  });
}

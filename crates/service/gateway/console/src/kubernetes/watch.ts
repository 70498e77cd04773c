// Lists and watches the objects of one kind in a cluster.

import { getJson, withQuery } from "../api/http";
import { streamLines } from "../api/stream";
import { Poller } from "../core/poller";
import { type Resource, collectionPath, findResource } from "./resources";
import type {
  ControllerRevision,
  Ingress,
  KubeEvent,
  KubeNode,
  KubeObject,
  Pod,
  Service,
  VolumeClaim,
  Workload,
} from "./types";

const MAX_OBJECTS = 5000;
/** Parsing a longer response would block the page. */
const LIST_CHUNK_OBJECTS = 1000;
const WATCH_TIMEOUT_SECONDS = 300;
/** The changes within this time are sorted and published together. */
const BATCH_DELAY_MS = 100;
/** How often the page checks whether a missing CRD has been installed. */
const MISSING_KIND_INTERVAL_MS = 10_000;

interface ObjectTypes {
  Pod: Pod;
  Node: KubeNode;
  Event: KubeEvent;
  Service: Service;
  Ingress: Ingress;
  PersistentVolumeClaim: VolumeClaim;
  Deployment: Workload;
  ReplicaSet: Workload;
  ControllerRevision: ControllerRevision;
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
  ReplicaSet: { apiVersion: "apps/v1", plural: "replicasets" },
  ControllerRevision: { apiVersion: "apps/v1", plural: "controllerrevisions" },
  StatefulSet: { apiVersion: "apps/v1", plural: "statefulsets" },
  DaemonSet: { apiVersion: "apps/v1", plural: "daemonsets" },
  Job: { apiVersion: "batch/v1", plural: "jobs" },
  CronJob: { apiVersion: "batch/v1", plural: "cronjobs" },
};

/** Returns `namespace/name`. */
export function objectKey({ metadata }: KubeObject): string {
  return `${metadata.namespace ?? ""}/${metadata.name}`;
}

export interface ListQuery {
  /** Defaults to all namespaces. */
  namespace?: string;
  labelSelector?: string;
  fieldSelector?: string;
}

/** Without `verbs`, the resource supports watches. */
type Watchable = Pick<Resource, "apiVersion" | "plural"> & { verbs?: string[] };

/** Tracks the objects, sorted by namespace and name. Lists them again whenever the watch ends. */
export function watchResource<T extends KubeObject>(
  lifetime: AbortSignal,
  cluster: string,
  resource: Watchable,
  query: ListQuery = {},
): Poller<T[]> {
  return new Poller<T[]>(lifetime, (signal, publish) => listAndWatch({ cluster, resource, query }, signal, publish));
}

export function watch<K extends Kind>(lifetime: AbortSignal, cluster: string, kind: K, query?: ListQuery) {
  return watchResource<ObjectTypes[K]>(lifetime, cluster, RESOURCES[kind], query);
}

/** Tracks the objects of a kind whose CRD may be missing. There are then no objects. */
export function watchIfServed<T extends KubeObject>(lifetime: AbortSignal, cluster: string, kindId: string) {
  const load = async (signal: AbortSignal, publish: (objects: T[]) => void) => {
    const resource = await findResource(cluster, kindId, signal);
    return resource ? listAndWatch({ cluster, resource, query: {} }, signal, publish) : [];
  };
  return new Poller<T[]>(lifetime, load, MISSING_KIND_INTERVAL_MS);
}

async function listAndWatch<T extends KubeObject>(
  { cluster, resource, query }: { cluster: string; resource: Watchable; query: ListQuery },
  signal: AbortSignal,
  publish: (objects: T[]) => void,
): Promise<T[]> {
  type List = { metadata: { resourceVersion?: string; continue?: string }; items: T[] };
  const { namespace, ...selectors } = query;
  const path = collectionPath(cluster, resource, namespace);
  const objects = new Map<string, T>();
  const store = (object: T) => {
    const key = objectKey(object);
    if (objects.has(key) || objects.size < MAX_OBJECTS) objects.set(key, object);
  };
  const sorted = () => [...objects].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, object]) => object);

  let position: List["metadata"] = {};
  do {
    const chunk = { ...selectors, limit: LIST_CHUNK_OBJECTS, continue: position.continue };
    const { metadata, items } = await getJson<List>(withQuery(path, chunk), signal);
    items.forEach(store);
    position = metadata;
  } while (position.continue && objects.size < MAX_OBJECTS);
  if (resource.verbs?.includes("watch") === false) return sorted();
  publish(sorted());

  const { resourceVersion } = position;
  const url = withQuery(path, { ...selectors, watch: true, resourceVersion, timeoutSeconds: WATCH_TIMEOUT_SECONDS });
  let batchTimer: number | undefined;
  await streamLines(url, signal, (lines) => {
    for (const line of lines.filter(Boolean)) {
      const { type, object } = JSON.parse(line) as { type: string; object: T };
      // The server ends the watch after an error, such as an expired resource version.
      if (type === "ERROR") break;
      if (type === "DELETED") objects.delete(objectKey(object));
      else store(object);
    }
    batchTimer ??= setTimeout(() => {
      batchTimer = undefined;
      publish(sorted());
    }, BATCH_DELAY_MS);
  });
  clearTimeout(batchTimer);
  return sorted();
}

// Finds the kinds that a cluster serves, and builds their URLs.

import { getJson } from "../api/http";

/** A cluster can define any number of groups. The gateway allows an account 32 concurrent reads. */
const DISCOVERY_CONCURRENCY = 4;
const MAX_GROUPS = 200;

export interface Resource {
  apiVersion: string;
  kind: string;
  plural: string;
  namespaced: boolean;
  verbs: string[];
}

interface Group {
  name: string;
  versions: { groupVersion: string }[];
  preferredVersion?: { groupVersion: string };
}

const CORE_GROUP: Group = { name: "", versions: [{ groupVersion: "v1" }] };

/** Identifies a kind in all its versions, as in `Pod` or `Deployment.apps`. */
export function kindId({ apiVersion = "v1", kind = "" }: { apiVersion?: string; kind?: string }): string {
  const [group, version] = apiVersion.split("/");
  return version === undefined ? kind : `${kind}.${group}`;
}

function groupPath(cluster: string, apiVersion: string): string {
  const version = apiVersion.split("/").map(encodeURIComponent).join("/");
  return `/k8s/${cluster}/${apiVersion === "v1" ? "api" : "apis"}/${version}`;
}

export function collectionPath(cluster: string, resource: Pick<Resource, "apiVersion" | "plural">, namespace?: string) {
  const scope = namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  return `${groupPath(cluster, resource.apiVersion)}${scope}/${encodeURIComponent(resource.plural)}`;
}

async function listGroups(cluster: string, signal: AbortSignal): Promise<Group[]> {
  return (await getJson<{ groups: Group[] }>(`/k8s/${cluster}/apis`, signal)).groups;
}

/** Returns each kind that can be listed, in the preferred version if that has it. */
async function groupResources(cluster: string, group: Group, signal: AbortSignal): Promise<Resource[]> {
  type List = { resources: { name: string; kind: string; namespaced: boolean; verbs?: string[] }[] };
  const versions = [group.preferredVersion ?? [], group.versions].flat().map(({ groupVersion }) => groupVersion);
  const found = new Map<string, Resource>();
  for (const apiVersion of new Set(versions)) {
    const { resources } = await getJson<List>(groupPath(cluster, apiVersion), signal);
    for (const { name, kind, namespaced, verbs = [] } of resources) {
      if (name.includes("/") || !verbs.includes("list") || found.has(kind)) continue;
      found.set(kind, { apiVersion, kind, plural: name, namespaced, verbs });
    }
  }
  return [...found.values()];
}

/** Returns null if the cluster does not serve the kind. */
export async function findResource(cluster: string, id: string, signal: AbortSignal): Promise<Resource | null> {
  const groupName = id.split(".").slice(1).join(".");
  const group = groupName ? (await listGroups(cluster, signal)).find(({ name }) => name === groupName) : CORE_GROUP;
  const resources = group ? await groupResources(cluster, group, signal) : [];
  return resources.find((resource) => kindId(resource) === id) ?? null;
}

export interface Discovery {
  kindIds: string[];
  /** Groups that did not respond, such as those of an aggregated API server that is asleep. */
  skippedGroups: string[];
}

export async function discover(cluster: string, signal: AbortSignal): Promise<Discovery> {
  const queue = [CORE_GROUP, ...(await listGroups(cluster, signal))];
  const skippedGroups = queue.splice(MAX_GROUPS).map(({ name }) => name);
  const kindIds: string[] = [];
  const work = async () => {
    for (let group = queue.shift(); group; group = queue.shift()) {
      try {
        kindIds.push(...(await groupResources(cluster, group, signal)).map(kindId));
      } catch {
        signal.throwIfAborted();
        skippedGroups.push(group.name || "core");
      }
    }
  };
  await Promise.all(Array.from({ length: DISCOVERY_CONCURRENCY }, work));
  return { kindIds: kindIds.sort(), skippedGroups };
}

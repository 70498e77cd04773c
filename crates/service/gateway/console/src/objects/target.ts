// The object that a page shows.

import type { ObjectReference } from "../api/gateway";
import type { Resource } from "../kubernetes/resources";
import type { KubeObject } from "../kubernetes/types";

export interface Target<T extends KubeObject = KubeObject> {
  cluster: string;
  resource: Resource;
  /** Returns the latest state of the object. */
  object: () => T;
}

export function referenceTo({ resource, object }: Target): ObjectReference {
  const { namespace, name } = object().metadata;
  return { apiVersion: resource.apiVersion, kind: resource.kind, namespace, name };
}

// The gateway's methods that change one Kubernetes object.

import type { JsonObject } from "../editor/merge";
import { GATEWAY, type ObjectReference } from "./gateway";
import { postJson } from "./http";

export interface Patch {
  patchType: "merge" | "json" | "strategic";
  patch: object;
}

export const objects = {
  parse: (cluster: string, manifest: string) =>
    postJson<{ object: JsonObject }>(`${GATEWAY}.parseManifest`, { cluster, manifest }),
  /** Fails with `Conflict` unless the manifest has the object's current resource version. */
  update: (input: { cluster: string; manifest: JsonObject; dryRun: boolean }) =>
    postJson<{ object: JsonObject }>(`${GATEWAY}.updateObject`, input),
  patch: (cluster: string, object: ObjectReference, patch: Patch) =>
    postJson(`${GATEWAY}.patchObject`, { cluster, ...object, ...patch }),
};

// One edit of an object: its text, its review by a dry run, and its merge with concurrent changes.

import type * as Editor from "/assets/editor.js";
import { ResponseError, getJson } from "../api/http";
import { objects } from "../api/objects";
import { type Target, referenceTo } from "../objects/target";
import { collectionPath } from "../kubernetes/resources";
import { type Conflict, type Json, type JsonObject, type Side, isEqual, isJsonObject, merge } from "./merge";

/** A controller can write the status between the read and the update. */
const MAX_ATTEMPTS = 4;

export type Stage =
  | { name: "editing" }
  | { name: "conflict"; latest: JsonObject; conflicts: Conflict[] }
  | { name: "review"; before: string; after: string; isMerged: boolean };

function metadataOf({ metadata }: JsonObject): JsonObject {
  return isJsonObject(metadata) ? metadata : {};
}

/** Removes the fields that change with every write. */
function withoutVersions(object: JsonObject): JsonObject {
  const metadata = { ...metadataOf(object) };
  for (const field of ["managedFields", "resourceVersion", "generation"]) delete metadata[field];
  return { ...object, metadata };
}

function hasRoundedInteger(value: Json): boolean {
  if (typeof value === "number") return Number.isInteger(value) && !Number.isSafeInteger(value);
  return typeof value === "object" && value !== null && Object.values(value).some(hasRoundedInteger);
}

/** The edits by object, which outlive their pages. They are only in memory, because they can contain a Secret. */
export const unsavedEdits = new Map<string, { base: JsonObject; baseText: string; text: string }>();

export class Edit {
  stage: Stage = { name: "editing" };
  text = "";
  /** Changes when `text` is replaced by anything other than typing. */
  textVersion = 0;
  private base: JsonObject = {};
  private baseText = "";
  private readonly key: string;

  constructor(
    private readonly target: Target,
    private readonly yaml: Pick<typeof Editor, "toYaml">,
  ) {
    const { cluster, object } = target;
    this.key = `${cluster}/${object().metadata.uid}`;
    const unsaved = unsavedEdits.get(this.key);
    if (unsaved) Object.assign(this, unsaved);
    else this.reset();
  }

  setText(text: string): void {
    this.text = text;
    if (this.isModified) unsavedEdits.set(this.key, { base: this.base, baseText: this.baseText, text });
    else unsavedEdits.delete(this.key);
  }

  get isModified(): boolean {
    return this.text !== this.baseText;
  }

  /** Discards the edit, and shows the latest state. */
  reset(): void {
    const { apiVersion, kind } = this.target.resource;
    // The items of a list have no type fields.
    this.rebase({ ...(this.target.object() as unknown as JsonObject), apiVersion, kind });
  }

  /** Moves to the review, or to a conflict. */
  async review(): Promise<void> {
    const result = await this.submit({ dryRun: true });
    if (!result) return;
    const before = withoutVersions(result.latest);
    const after = withoutVersions(result.object);
    if (isEqual(before, after)) throw new Error("The edit changes nothing. The server ignores edits of the status.");
    const isMerged = !isEqual({ ...before, status: null }, { ...this.base, status: null });
    this.stage = { name: "review", before: this.yaml.toYaml(before), after: this.yaml.toYaml(after), isMerged };
  }

  /** Returns false after a conflict. */
  async save(): Promise<boolean> {
    const result = await this.submit({ dryRun: false });
    if (result) this.rebase(result.object);
    return result !== undefined;
  }

  /** Ends a conflict. The text then has the changes of both sides, and `winner`'s values where they conflict. */
  async resolve(latest: JsonObject, winner: Side): Promise<void> {
    const mine = await this.parse();
    const { merged } = merge({ base: this.base, mine, theirs: withoutVersions(latest) }, winner);
    this.rebase(latest);
    this.setText(this.yaml.toYaml(merged));
  }

  private rebase(object: JsonObject): void {
    this.base = withoutVersions(object);
    this.baseText = this.yaml.toYaml(this.base);
    this.setText(this.baseText);
    this.textVersion += 1;
    this.stage = { name: "editing" };
  }

  private async parse(): Promise<JsonObject> {
    const { object } = await objects.parse(this.target.cluster, this.text);
    const identity = (value: JsonObject) =>
      JSON.stringify([value.apiVersion, value.kind, metadataOf(value).namespace, metadataOf(value).name]);
    if (identity(object) !== identity(this.base)) {
      throw new Error(
        "The apiVersion, kind, namespace and name cannot change. Create a copy on the Apply tab instead.",
      );
    }
    return withoutVersions(object);
  }

  /** Writes the edit over the latest state. After a conflict, changes the stage and returns undefined. */
  private async submit({ dryRun }: { dryRun: boolean }) {
    const { cluster, resource } = this.target;
    const { namespace, name } = referenceTo(this.target);
    const mine = await this.parse();
    for (let attempt = 1; ; attempt++) {
      const latest = await getJson<JsonObject>(
        `${collectionPath(cluster, resource, namespace)}/${encodeURIComponent(name)}`,
      );
      const { merged, conflicts } = merge({ base: this.base, mine, theirs: withoutVersions(latest) }, "mine");
      if (conflicts.length > 0) {
        this.stage = { name: "conflict", latest, conflicts };
        return undefined;
      }
      const edited = merged as JsonObject;
      if (hasRoundedInteger(edited)) {
        throw new Error("The object has an integer above 2^53, which a browser would round. Edit it with kubectl.");
      }
      const { resourceVersion = null } = metadataOf(latest);
      const manifest = { ...edited, metadata: { ...metadataOf(edited), resourceVersion } };
      try {
        return { latest, ...(await objects.update({ cluster, manifest, dryRun })) };
      } catch (error) {
        const isStale = error instanceof ResponseError && error.code === "Conflict";
        if (!isStale || attempt === MAX_ATTEMPTS) throw error;
      }
    }
  }
}

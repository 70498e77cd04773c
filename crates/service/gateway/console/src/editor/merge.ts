// Merges the user's edit of an object with the changes that others have made since the editor opened.

export type Json = null | boolean | number | string | Json[] | JsonObject;
export interface JsonObject {
  [key: string]: Json;
}

/** Undefined stands for an absent field. */
export interface Versions {
  base: Json | undefined;
  mine: Json | undefined;
  theirs: Json | undefined;
}

export interface Conflict extends Versions {
  path: string;
}

export type Side = "mine" | "theirs";

export function isJsonObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** A key such as `constructor` must not find an inherited property. */
function field(object: JsonObject, key: string): Json | undefined {
  return Object.hasOwn(object, key) ? object[key] : undefined;
}

export function isEqual(a: Json | undefined, b: Json | undefined): boolean {
  if (Array.isArray(a) && Array.isArray(b)) {
    return a.length === b.length && a.every((item, index) => isEqual(item, b[index]));
  }
  if (isJsonObject(a) && isJsonObject(b)) {
    return Object.keys({ ...a, ...b }).every((key) => isEqual(field(a, key), field(b, key)));
  }
  return a === b;
}

/** Indexes a list whose items have unique names, such as containers or variables. */
function byName(list: Json | undefined): Map<string, Json> | undefined {
  if (!Array.isArray(list)) return undefined;
  const items = new Map<string, Json>();
  for (const item of list) {
    if (!isJsonObject(item) || typeof item.name !== "string" || items.has(item.name)) return undefined;
    items.set(item.name, item);
  }
  return items;
}

/** A three-way merge. A field that both sides changed to different values is a conflict, and gets `winner`'s value. */
export function merge(versions: Versions, winner: Side): { merged: Json | undefined; conflicts: Conflict[] } {
  const conflicts: Conflict[] = [];

  function mergeValue(values: Versions, path: string): Json | undefined {
    const { base, mine, theirs } = values;
    if (isEqual(base, mine) || isEqual(mine, theirs)) return theirs;
    if (isEqual(base, theirs)) return mine;

    if (isJsonObject(mine) && isJsonObject(theirs)) {
      const baseObject = isJsonObject(base) ? base : {};
      const entries = Object.keys({ ...theirs, ...mine }).flatMap((key): [string, Json][] => {
        const fields = { base: field(baseObject, key), mine: field(mine, key), theirs: field(theirs, key) };
        const value = mergeValue(fields, path ? `${path}.${key}` : key);
        return value === undefined ? [] : [[key, value]];
      });
      return Object.fromEntries(entries);
    }

    const baseItems = byName(base ?? []);
    const myItems = byName(mine);
    const theirItems = byName(theirs);
    if (baseItems && myItems && theirItems) {
      const keptOrder = isEqual([...baseItems.keys()], [...myItems.keys()]);
      const [first, second] = keptOrder ? [theirItems, myItems] : [myItems, theirItems];
      return [...new Set([...first.keys(), ...second.keys()])].flatMap((name) => {
        const items = { base: baseItems.get(name), mine: myItems.get(name), theirs: theirItems.get(name) };
        return mergeValue(items, `${path}[${name}]`) ?? [];
      });
    }

    conflicts.push({ ...values, path });
    return values[winner];
  }

  return { merged: mergeValue(versions, ""), conflicts };
}

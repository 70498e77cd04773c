// Unit tests of the three-way merge behind the YAML editor.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Json, merge } from "../../../crates/service/gateway/console/src/editor/merge.ts";

const variable = (name: string, value = "") => ({ name, value });
const [a, b, c] = [variable("a"), variable("b"), variable("c")];

const MERGES: Record<string, [base: Json, mine: Json, theirs: Json, merged: Json]> = {
  "changes of different fields": [
    { x: 1, y: 1 },
    { x: 2, y: 1 },
    { x: 1, y: 2 },
    { x: 2, y: 2 },
  ],
  "the same change": [{ x: 1 }, { x: 2 }, { x: 2 }, { x: 2 }],
  "a deletion and an addition": [{ x: 1 }, {}, { x: 1, y: null }, { y: null }],
  "a map that both sides add": [{}, { m: { x: 1 } }, { m: { y: 1 } }, { m: { x: 1, y: 1 } }],
  "additions to a named list": [[a], [a, b], [c, a], [a, b, c]],
  "a new order and a changed item": [
    [a, b],
    [b, a],
    [variable("a", "1"), b],
    [b, variable("a", "1")],
  ],
  "a key that objects inherit": [{}, { constructor: 1 }, { x: 1 }, { constructor: 1, x: 1 }],
};

for (const [name, [base, mine, theirs, merged]] of Object.entries(MERGES)) {
  await test(`merges ${name}`, () =>
    assert.deepEqual(merge({ base, mine, theirs }, "mine"), { merged, conflicts: [] }));
}

const CONFLICTS: Record<string, [base: Json, mine: Json, theirs: Json]> = {
  "env[a].value": [{ env: [a] }, { env: [variable("a", "1")] }, { env: [variable("a", "2")] }],
  "env[a]": [{ env: [b, a] }, { env: [b] }, { env: [b, variable("a", "2")] }],
  args: [{ args: ["x"] }, { args: ["x", "y"] }, { args: ["x", "z"] }],
};

for (const [path, [base, mine, theirs]] of Object.entries(CONFLICTS)) {
  await test(`reports a conflict at ${path}`, () => {
    const versions = { base, mine, theirs };
    assert.deepEqual(
      merge(versions, "mine").conflicts.map((conflict) => conflict.path),
      [path],
    );
    assert.deepEqual(merge(versions, "mine").merged, mine);
    assert.deepEqual(merge(versions, "theirs").merged, theirs);
  });
}

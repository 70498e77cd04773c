// Unit tests of the editor's YAML output. They load the bundle, because only the build resolves the editor's imports.

import assert from "node:assert/strict";
import { test } from "node:test";

const BUNDLE = import.meta.resolve("../../../crates/service/gateway/console/dist/editor.js");
const { toYaml } = (await import(BUNDLE)) as { toYaml: (value: unknown) => string };

void test("sorts keys, and quotes strings that kubectl would read as other types", () => {
  assert.equal(toYaml({ b: ["yes", "0644", "2020-01-01"], a: 1 }), "a: 1\nb:\n- 'yes'\n- '0644'\n- '2020-01-01'\n");
});

void test("a final string with blank lines does not end the document", () => {
  assert.equal(toYaml({ a: "x\n\n" }), "a: |+\n  x\n\n");
});

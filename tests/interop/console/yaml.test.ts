// Unit tests of the editor's YAML functions. They load the bundle, because only the build resolves the editor's imports.

import assert from "node:assert/strict";
import { test } from "node:test";

const BUNDLE = import.meta.resolve("../../../crates/service/gateway/console/dist/editor.js");
const { fromYaml, toYaml } = (await import(BUNDLE)) as {
  fromYaml: (text: string) => unknown;
  toYaml: (value: unknown) => string;
};

const DOCUMENTS: Record<string, [text: string, value: unknown]> = {
  "a timestamp": ["a: 2020-01-01T00:00:00Z", { a: "2020-01-01T00:00:00Z" }],
  "a boolean of YAML 1.1": ["a: yes", { a: "yes" }],
  "a merge key as an ordinary key": ["a: &a {x: 1}\nb: {<<: *a}", { a: { x: 1 }, b: { "<<": { x: 1 } } }],
  "a bracket in the column of its key": ["a:\n- - args: [\n      x,\n    ]\nb: 1", { a: [[{ args: ["x"] }]], b: 1 }],
  "JSON without indentation": ['a:\n  b: {\n"c": [\n1\n]\n}', { a: { b: { c: [1] } } }],
  "a quoted string without indentation": ["a: 'x\n\ny\nz'", { a: "x\ny z" }],
};
for (const [name, [text, value]] of Object.entries(DOCUMENTS)) {
  void test(`reads ${name}`, () => assert.deepEqual(fromYaml(text), value));
}

const ERRORS: Record<string, [text: string, message: RegExp]> = {
  "a duplicate key": ["a: [\n]\na: 2", /in line 3: duplicated mapping key/],
  "two documents": ["a: 1\n---\nb: 2", /single document/],
  "an empty text": ["", /empty/],
  "an unclosed bracket": ["a: [1\nb: 2\n", /The YAML is invalid in line/],
  "an unclosed quote": ["a: 'x\nb: 2\n", /The YAML is invalid in line/],
  "too many lines without indentation": [`a: [\n${"1,\n".repeat(300)}]`, /deficient indentation/],
  infinity: ["a: .inf", /not finite/],
};
for (const [name, [text, message]] of Object.entries(ERRORS)) {
  void test(`rejects ${name}`, () => assert.throws(() => fromYaml(text), message));
}

void test("sorts keys, and quotes strings that kubectl would read as other types", () => {
  assert.equal(toYaml({ b: ["yes", "0644", "2020-01-01"], a: 1 }), "a: 1\nb:\n- 'yes'\n- '0644'\n- '2020-01-01'\n");
});

void test("a field can follow a final string with blank lines", () => {
  assert.deepEqual(fromYaml(`${toYaml({ a: "x\n\n" })}b: 1\n`), { a: "x\n\n", b: 1 });
});

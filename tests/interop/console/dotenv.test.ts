// Unit tests of the deploy form's dotenv parser. The cases follow the client's, which are compared with Compose.

import assert from "node:assert/strict";
import { test } from "node:test";
import { parseDotenv } from "../../../crates/service/gateway/console/src/pages/dotenv.ts";

/** Texts, and the value that each gives to `A`. */
const VALUES = [
  ["\ufeffA=1\r\nB=2\r\n", "1"],
  ["# note\n\n  export  A = two words \n#A=3", "two words"],
  ["A=1\nA: b=c", "b=c"],
  ["A=\nB=1", ""],
  ["A=live # note", "live"],
  ["A= #a#b\t#c", "#a#b\t#c"],
  ['  A=" s3cret # " # note', " s3cret # "],
  [`A=it's "é" a\\n`, `it's "é" a\\n`],
  [String.raw`A="\n\t\\\"\$B\q\0101"`, '\n\t\\"$B\\qA'],
  [String.raw`A='\'\n$B $$\\'`, String.raw`'\n$B $$\\`],
  ['A="one \r\n#two"\r\nB=1', "one \r\n#two"],
  ["A='one\n\nB=two\n'", "one\n\nB=two\n"],
  ["A=$$a $ $1 a$", "$a $ $1 a$"],
  ["B='$x'\nA=\"$B/${B}y\"", "$x/$xy"],
  ["B=\nA=${B:-a}${B-b}${B:+c}${B+d}${B?e}", "ad"],
  ["A=${B:-${C:-x}y}z", "xyz"],
  ["A=${B:-a{b}c}d", "a{b}cd"],
  ["export=1\na.b-c[0]=2\nA=yes", "yes"],
  ["__proto__=1\nA=$__proto__${constructor-2}", "12"],
];

const ERRORS = [
  ["A='a\nb'\nB=\"hunter2", "Line 3 of Variables has no closing quote"],
  ["\r\nhunter2 b=1", "Line 2 of Variables must have the form NAME=value"],
  ["=hunter2", "NAME=value"],
  ["hunter2", "NAME=value"],
  ['A="a"hunter2', "after its closing quote"],
  ['A="\\0hunter2"', "octal digits"],
  ["A=a$hunter2", "no earlier line sets"],
  ["A=${B:?hunter2}", "no earlier line sets"],
  ["A=${hunter2", "no closing brace"],
  ["A=${hunter2é}", "must use ${NAME}"],
  ["# a\rA=hunter2\r", "CR alone"],
  [`A=${"${B:-".repeat(99)}${"}".repeat(99)}`, "nests"],
  [`A=hunter2\n${"A=$A$A\n".repeat(64)}`, "larger than"],
];

await test("values are decoded", () => {
  for (const [text, expected] of VALUES) assert.equal(parseDotenv("Variables", text).A, expected, text);
});

await test("errors name the line and no value", () => {
  for (const [text, expected] of ERRORS) {
    const isExpected = ({ message }: Error) => message.includes(expected) && !message.includes("hunter2");
    assert.throws(() => parseDotenv("Variables", text), isExpected, text);
  }
});

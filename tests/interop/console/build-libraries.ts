// The parts of the console's build that bundle its runtime dependencies.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { Plugin } from "esbuild";

export const MODULES = join(import.meta.dirname, "../node_modules");

const read = (file: string) => readFileSync(join(MODULES, file), "utf8");

/** Returns a comment with the licences of the packages. */
export function licences(packages: string[]): string {
  return `/*!\n${packages.map((name) => `${name}\n\n${read(`${name}/LICENSE`)}`).join("\n")}*/\n`;
}

export function xtermLicences(): string {
  // The header also names the authors of code that xterm.js has adopted.
  const header = read("@xterm/xterm/lib/xterm.mjs").split(/^var /m)[0];
  return licences(["@xterm/xterm", "@xterm/addon-fit"]) + header;
}

/**
 * Replaces the inline styles of xterm.js, which the Content Security Policy blocks, with the functions in the module
 * `replacements`. The build fails if another version of xterm.js has other uses.
 */
export function xtermWithoutInlineStyles(replacements: string): Plugin {
  function replace(source: string, pattern: RegExp, replacement: string, count: number): string {
    assert.equal(source.match(pattern)?.length, count, `xterm.js has changed; review its uses of ${pattern.source}`);
    return source.replace(pattern, replacement);
  }
  return {
    name: "xterm-without-inline-styles",
    setup(build) {
      build.onLoad({ filter: /[/]xterm\.mjs$/ }, ({ path }) => {
        let source = readFileSync(path, "utf8");
        source = replace(source, /[\w.]+\.createElement\("style"\)/g, "createStyleElement()", 3);
        source = replace(source, /(\w+)\.setAttribute\("style",/g, "setStyle($1,", 1);
        return { contents: `import { createStyleElement, setStyle } from ${JSON.stringify(replacements)};\n${source}` };
      });
    },
  };
}

// The entry point of `/assets/editor.js`: the YAML editor, the diff viewer and the YAML parser.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, indentOnInput, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { search, searchKeymap } from "@codemirror/search";
import { EditorState, type Extension } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { CORE_SCHEMA, YAMLException, dump, load } from "js-yaml";

/** Aliases can expand a short text to any size. The API server accepts 3 MiB. */
const MAX_VALUES = 500_000;
/** Each line that `loadLeniently` indents costs another parse. */
const MAX_INDENTED_LINES = 200;
const DIFF_TIMEOUT_MS = 500;

const tint = (colour: string, percent: number) => `color-mix(in srgb, var(--${colour}) ${percent}%, transparent)`;

const THEME = EditorView.theme({
  "&": { maxHeight: "max(320px, 100dvh - 380px)", backgroundColor: "var(--page)", color: "var(--text)" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "-2px" },
  ".cm-scroller": { font: "0.78rem/1.7 var(--mono)" },
  ".cm-content": { padding: "12px 0", caretColor: "var(--text)" },
  ".cm-gutters": { paddingLeft: "8px", border: "none", backgroundColor: "transparent", color: "var(--muted)" },
  ".cm-panels": { borderColor: "var(--border)", backgroundColor: "var(--surface)", color: "var(--text)" },
  ".cm-button, .cm-textfield": { background: "var(--subtle)", color: "inherit", fontSize: "0.8125rem" },
  ".cm-panel.cm-search [name=close]": { color: "inherit" },
  ".cm-searchMatch": { backgroundColor: tint("warning", 25) },
  "&.cm-merge-b .cm-changedLine": { backgroundColor: tint("good", 12) },
  ".cm-deletedChunk": { backgroundColor: tint("bad", 12) },
  ".cm-deletedChunk .cm-deletedText": { textDecoration: "line-through" },
  ".cm-collapsedLines": { background: "var(--subtle)", color: "var(--muted)" },
  // Few fonts have the default decoration.
  ".cm-collapsedLines:before, .cm-collapsedLines:after": { content: "none" },
});

const HIGHLIGHTING = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.comment, color: "var(--muted)" },
]);

interface ViewOptions {
  host: HTMLElement;
  label: string;
  text: string;
}

export interface MountedView {
  destroy: () => void;
}

/** In a shadow root, CodeMirror uses constructed style sheets, which the Content Security Policy allows. */
function mount({ host, label, text }: ViewOptions, extensions: Extension): MountedView {
  const root = host.attachShadow({ mode: "open" });
  const attributes = EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" });
  const common = [THEME, attributes, yaml(), lineNumbers(), highlightSpecialChars(), EditorView.lineWrapping];
  return new EditorView({ root, parent: root, doc: text, extensions: [common, extensions] });
}

/** Tab is not bound, so it moves the focus as elsewhere. */
export function mountEditor(options: ViewOptions, onChange: (text: string) => void): MountedView {
  return mount(options, [
    history(),
    indentOnInput(),
    search({ top: true }),
    syntaxHighlighting(HIGHLIGHTING),
    keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
    EditorView.updateListener.of(({ docChanged, state }) => {
      if (docChanged) onChange(state.doc.toString());
    }),
  ]);
}

export function mountDiff(options: ViewOptions, original: string): MountedView {
  return mount(options, [
    EditorState.readOnly.of(true),
    unifiedMergeView({
      original,
      mergeControls: false,
      collapseUnchanged: { margin: 4 },
      diffConfig: { timeout: DIFF_TIMEOUT_MS },
    }),
  ]);
}

export function toYaml(value: unknown): string {
  const text = dump(value, { lineWidth: -1, seqNoIndent: true, noRefs: true, sortKeys: true });
  // js-yaml ends the document after a final `|+` string. A field that the user appends would start a second one.
  return text.endsWith("\n...\n") ? text.slice(0, -"...\n".length) : text;
}

/**
 * Like kubectl, accepts any indentation inside brackets and quotes, such as a `]` in the column of its key. js-yaml
 * rejects such a line, so this indents it, which does not change the value.
 */
function loadLeniently(text: string): unknown {
  const lines = text.split("\n");
  const padding = " ".repeat(lines.reduce((deepest, line) => Math.max(deepest, line.search(/[^ ?:-]/)), 0) + 1);
  for (let indented = 0; ; indented++) {
    try {
      return load(lines.join("\n"), { schema: CORE_SCHEMA });
    } catch (error) {
      const mark = error instanceof YAMLException && error.reason === "deficient indentation" ? error.mark : undefined;
      if (!mark || indented === MAX_INDENTED_LINES) throw error;
      lines[mark.line] = padding + (lines[mark.line] ?? "");
    }
  }
}

/** Parses one document into JSON values. Timestamps stay strings. */
export function fromYaml(text: string): unknown {
  let values = 0;
  const check = (key: string, value: unknown) => {
    if (++values > MAX_VALUES) throw new Error("The document is too large. Check its aliases.");
    if (typeof value === "number" && !Number.isFinite(value)) throw new Error(`The value of ${key} is not finite.`);
    return value;
  };
  try {
    return JSON.parse(JSON.stringify(loadLeniently(text), check));
  } catch (error) {
    if (!(error instanceof YAMLException)) throw error;
    const position = error.mark ? ` in line ${error.mark.line + 1}` : "";
    throw new Error(`The YAML is invalid${position}: ${error.reason}`);
  }
}

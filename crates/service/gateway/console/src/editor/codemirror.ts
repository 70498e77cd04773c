// The entry point of `/assets/editor.js`: the YAML editor and the diff viewer. Only the server parses YAML.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, indentOnInput, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { search, searchKeymap } from "@codemirror/search";
import { EditorState, type Extension } from "@codemirror/state";
import { EditorView, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { dump } from "js-yaml";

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

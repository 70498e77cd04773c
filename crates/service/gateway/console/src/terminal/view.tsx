// The terminal of a VM or a Pod. Each connection starts a new shell, which ends when the user leaves the page.

import type { Terminal } from "@xterm/xterm";
import { toError } from "../core/action";
import { type Child, type View, h, redraw } from "../core/dom";
import { explainLoadFailure, loadStyleSheet } from "../core/lazy";
import { Button } from "../ui/controls";
import { Badge, Card, ErrorNotice } from "../ui/display";

const SCROLLBACK_LINES = 5000;
/** Limits the rate of resize messages while the user drags the window. */
const RESIZE_DELAY_MS = 100;

export interface ShellEvents {
  /** Aborting it closes the connection. The reason is an Error after a failure, and otherwise the status to show. */
  session: AbortController;
  progress: (text: string) => void;
  /** Displays output, and then calls `done`. */
  output: (data: Uint8Array, done: () => void) => void;
}

export interface RemoteShell {
  /** The text of the badge while the shell is connected. */
  label: string;
  write: (input: Uint8Array) => void;
  resize: (columns: number, rows: number) => void;
}

interface TerminalOptions {
  title: string;
  open: (events: ShellEvents) => Promise<RemoteShell>;
  /** Renders the settings of the connection. */
  controls: (reconnect: () => void) => Child;
}

export function createTerminalView(lifetime: AbortSignal, { title, open, controls }: TerminalOptions): View {
  let status = "Loading…";
  let connectedLabel: string | undefined;
  let error: Error | undefined;
  let session = new AbortController();
  let container: HTMLElement | undefined;
  let terminal: Promise<Terminal> | undefined;
  lifetime.addEventListener("abort", () => session.abort());

  function setStatus(text: string) {
    status = text;
    redraw();
  }

  function start() {
    session.abort();
    const current = (session = new AbortController());
    error = undefined;
    current.signal.addEventListener("abort", () => {
      const reason: unknown = current.signal.reason;
      connectedLabel = undefined;
      if (reason instanceof Error && reason.name !== "AbortError") error = reason;
      setStatus(typeof reason === "string" ? reason : "Disconnected.");
    });
    run(current).catch((thrown: unknown) => current.abort(toError(thrown)));
  }

  async function run(session: AbortController) {
    if (!container) return;
    const screen = await (terminal ??= openTerminal(container, lifetime));
    session.signal.throwIfAborted();
    const shell = await open({
      session,
      progress: (text) => session.signal.aborted || setStatus(text),
      output: (data, done) => screen.write(data, done),
    });
    session.signal.throwIfAborted();
    screen.reset();
    shell.resize(screen.cols, screen.rows);
    const listeners = [
      screen.onData((text) => shell.write(new TextEncoder().encode(text))),
      screen.onBinary((text) => shell.write(Uint8Array.from(text, (character) => character.charCodeAt(0)))),
      screen.onResize(({ cols, rows }) => shell.resize(cols, rows)),
    ];
    session.signal.addEventListener("abort", () => listeners.forEach((listener) => listener.dispose()));
    screen.focus();
    connectedLabel = shell.label;
    setStatus("Shift+Esc moves the focus out of the terminal.");
  }

  function attach(element: HTMLElement, created: boolean) {
    container = element;
    if (created) start();
  }

  return () => [
    <ErrorNotice error={error} />,
    <Card
      title={title}
      actions={[
        connectedLabel && <Badge label={connectedLabel} tone="good" />,
        session.signal.aborted && <Button onclick={start}>Reconnect</Button>,
        controls(start),
      ]}
    >
      <div class="terminal-frame">
        <div afterRender={attach} />
      </div>
      <p class="table-note" role="status">
        {status}
      </p>
    </Card>,
  ];
}

/** Loads xterm.js, and keeps a terminal at the size of `container`. */
async function openTerminal(container: HTMLElement, lifetime: AbortSignal): Promise<Terminal> {
  const bundle = Promise.all([import("/assets/xterm.js"), loadStyleSheet("/assets/xterm.css")]);
  const [{ Terminal, FitAddon }] = await bundle.catch(explainLoadFailure("terminal"));
  lifetime.throwIfAborted();
  const { fontFamily, color, backgroundColor } = getComputedStyle(container);
  const terminal = new Terminal({
    fontFamily,
    fontSize: 13,
    scrollback: SCROLLBACK_LINES,
    theme: { foreground: color, background: backgroundColor },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(container);
  fit.fit();
  // The shell receives Tab and Escape, so keyboard users need another way out.
  terminal.attachCustomKeyEventHandler(({ key, shiftKey }) => {
    const leaves = key === "Escape" && shiftKey;
    if (leaves) document.querySelector("main")?.focus();
    return !leaves;
  });
  let timer: number | undefined;
  const observer = new ResizeObserver(() => {
    clearTimeout(timer);
    timer = setTimeout(() => fit.fit(), RESIZE_DELAY_MS);
  });
  observer.observe(container);
  lifetime.addEventListener("abort", () => {
    observer.disconnect();
    clearTimeout(timer);
    terminal.dispose();
  });
  return terminal;
}

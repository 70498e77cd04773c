// A VM's Terminal tab. Each connection starts a new shell, which ends when the user leaves the tab.

import type { Terminal } from "@xterm/xterm";
import { toError } from "../core/action";
import { type View, h, redraw } from "../core/dom";
import { preferences } from "../core/storage";
import { Button, Segmented } from "../ui/controls";
import { Badge, Card, ErrorNotice } from "../ui/display";
import { TRANSPORTS, type Transport, connect } from "./connect";
import { Shell } from "./protocol";

const TRANSPORT_KEY = "terminal-transport";
const SCROLLBACK_LINES = 5000;
/** Limits the rate of resize messages while the user drags the window. */
const RESIZE_DELAY_MS = 100;

export function createTerminalView(lifetime: AbortSignal, name: string): View {
  let transport = TRANSPORTS.find((option) => option === preferences.get(TRANSPORT_KEY)) ?? "Auto";
  let status = "Loading…";
  let connectedOver: Transport | undefined;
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
      connectedOver = undefined;
      if (reason instanceof Error && reason.name !== "AbortError") error = reason;
      setStatus(typeof reason === "string" ? reason : "Disconnected.");
    });
    run(current).catch((thrown: unknown) => current.abort(toError(thrown)));
  }

  async function run(session: AbortController) {
    if (!container) return;
    const screen = await (terminal ??= openTerminal(container, lifetime));
    session.signal.throwIfAborted();
    const shell = new Shell((message) => connection.send(message), {
      output: (data, done) => screen.write(data, done),
      exit: (code) => session.abort(`The shell exited with status ${code}.`),
      error: (message) => session.abort(new Error(message)),
    });
    const connection = await connect({
      name,
      transport,
      session,
      progress: (text) => session.signal.aborted || setStatus(text),
      receive: (message) => shell.receive(message),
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
    connectedOver = connection.transport;
    setStatus("Shift+Esc moves the focus out of the terminal.");
  }

  function choose(option: Transport) {
    if (option === transport) return;
    preferences.set(TRANSPORT_KEY, (transport = option));
    start();
  }

  function attach(element: HTMLElement, created: boolean) {
    container = element;
    if (created) start();
  }

  return () => [
    <ErrorNotice error={error} />,
    <Card
      title="Root shell"
      actions={[
        connectedOver && (
          <Badge label={connectedOver === "Relay" ? "Connected by relay" : "Connected by WebRTC"} tone="good" />
        ),
        session.signal.aborted && <Button onclick={start}>Reconnect</Button>,
        <Segmented label="Transport" options={TRANSPORTS} value={transport} onChange={choose} />,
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
  const styles = Object.assign(document.createElement("link"), { rel: "stylesheet", href: "/assets/xterm.css" });
  const stylesLoaded = new Promise((resolve, reject) => Object.assign(styles, { onload: resolve, onerror: reject }));
  container.append(styles);
  const [{ Terminal, FitAddon }] = await Promise.all([import("/assets/xterm.js"), stylesLoaded]).catch(() => {
    throw new Error("The terminal could not be loaded. Reload the page.");
  });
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

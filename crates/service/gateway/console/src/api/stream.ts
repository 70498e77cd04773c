// Reads long-lived responses over WebSockets, which do not count against the browser's limit of six HTTP/1.1
// connections per host.

import { inSelectedAccount } from "./selection";
import { connectSocket } from "./session-key";

/** The gateway allows an account 32 open reads. The rest stay available for ordinary requests. */
const MAX_STREAMS = 24;

/** Longer than any watch event. Bounds the memory used by a log without line breaks. */
const MAX_BUFFERED_CHARACTERS = 8 * 1024 * 1024;

/**
 * Passes complete lines to `receive` until the stream ends, fails or is aborted.
 *
 * Ignores socket errors. Callers begin each attempt with an ordinary request, which reports any lasting error, so they
 * fall back to polling when a proxy blocks WebSockets or other tabs use all stream slots.
 */
export async function streamLines(path: string, signal: AbortSignal, receive: (lines: string[]) => void) {
  // The slots are Web Locks, so all tabs share them and the browser releases those of a closed tab.
  for (let slot = 0; slot < MAX_STREAMS; slot++) {
    const acquired = await navigator.locks.request(`stream-${slot}`, { ifAvailable: true }, async (lock) => {
      if (lock) await readSocket(path, signal, receive);
      return lock !== null;
    });
    if (acquired) return;
  }
}

function readSocket(path: string, signal: AbortSignal, receive: (lines: string[]) => void): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  const socket = connectSocket(inSelectedAccount(path));
  const decoder = new TextDecoder();
  let partial = "";
  socket.binaryType = "arraybuffer";
  socket.onmessage = ({ data }) => {
    // A text message describes a failure, after which the gateway closes the socket.
    if (!(data instanceof ArrayBuffer)) return;
    const lines = (partial + decoder.decode(data, { stream: true })).split("\n");
    partial = lines.pop()?.slice(0, MAX_BUFFERED_CHARACTERS) ?? "";
    receive(lines);
  };
  signal.addEventListener("abort", () => {
    // Browsers treat closing during the handshake as a failure and delay later connections.
    if (socket.readyState === WebSocket.CONNECTING) socket.onopen = () => socket.close();
    else socket.close();
  });
  return new Promise((resolve) => (socket.onclose = () => resolve()));
}

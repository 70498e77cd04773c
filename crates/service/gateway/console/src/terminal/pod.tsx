// A shell in a Pod's container. Messages are Kubernetes channel frames, whose first byte is the channel.

import { GATEWAY } from "../api/gateway";
import { withQuery } from "../api/http";
import { inSelectedAccount } from "../api/selection";
import { connectSocket } from "../api/session-key";
import { type View, h } from "../core/dom";
import type { Pod } from "../kubernetes/types";
import { Select } from "../ui/controls";
import { type RemoteShell, type ShellEvents, createTerminalView } from "./view";

const [STDIN, STDOUT, STATUS, RESIZE] = [0, 1, 3, 4] as const;
const MAX_INPUT_BYTES = 16_384;
/** The protocol has no flow control, so a program can write faster than the terminal displays. */
const MAX_PENDING_OUTPUT_BYTES = 32 * 1024 * 1024;

export function createPodTerminal(lifetime: AbortSignal, cluster: string, { metadata, spec }: Pod): View {
  const containers = spec.containers.map(({ name }) => name);
  const preferred = metadata.annotations?.["kubectl.kubernetes.io/default-container"];
  let container = containers.find((name) => name === preferred) ?? containers[0] ?? "";
  const { namespace, name } = metadata;

  return createTerminalView(lifetime, {
    title: "Shell",
    open: (events) => openShell(withQuery(`${GATEWAY}.execPod`, { cluster, namespace, name, container }), events),
    controls: (reconnect) => {
      const choose = (option: string) => {
        container = option;
        reconnect();
      };
      return (
        containers.length > 1 && <Select label="Container" options={containers} value={container} onChange={choose} />
      );
    },
  });
}

async function openShell(path: string, { session, progress, output }: ShellEvents): Promise<RemoteShell> {
  progress("Connecting…");
  const socket = connectSocket(inSelectedAccount(path));
  let pendingBytes = 0;

  function receive(channel: number | undefined, content: Uint8Array) {
    if (channel === STDOUT) {
      pendingBytes += content.length;
      if (pendingBytes <= MAX_PENDING_OUTPUT_BYTES) output(content, () => (pendingBytes -= content.length));
      else
        session.abort(new Error("The shell wrote faster than the browser can display. Redirect its output to a file."));
    } else if (channel === STATUS) {
      const { status, reason, message } = JSON.parse(new TextDecoder().decode(content)) as Record<string, string>;
      if (status === "Success") session.abort("The shell exited.");
      else session.abort(reason === "NonZeroExitCode" ? `The shell exited: ${message}` : new Error(message));
    }
  }

  function send(channel: number, content: Uint8Array) {
    if (socket.readyState === WebSocket.OPEN) socket.send(Uint8Array.of(channel, ...content));
  }

  socket.binaryType = "arraybuffer";
  socket.onmessage = ({ data }: MessageEvent<ArrayBuffer | string>) => {
    if (typeof data === "string") session.abort(new Error((JSON.parse(data) as { message: string }).message));
    else receive(new Uint8Array(data)[0], new Uint8Array(data).subarray(1));
  };
  socket.onclose = () => session.abort(new Error("The connection to the container was lost."));
  await new Promise((resolve) => {
    socket.onopen = resolve;
    session.signal.addEventListener("abort", () => resolve(socket.close()));
  });
  return {
    label: "Connected",
    write: (input) => {
      for (let start = 0; start < input.length; start += MAX_INPUT_BYTES) {
        send(STDIN, input.subarray(start, start + MAX_INPUT_BYTES));
      }
    },
    resize: (Width, Height) => send(RESIZE, new TextEncoder().encode(JSON.stringify({ Width, Height }))),
  };
}

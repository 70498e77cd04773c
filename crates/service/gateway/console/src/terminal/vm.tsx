// The root shell of a rented VM.

import { type View, h } from "../core/dom";
import { preferences } from "../core/storage";
import { Segmented } from "../ui/controls";
import { TRANSPORTS, type Transport, connect } from "./connect";
import { Shell } from "./protocol";
import { type RemoteShell, type ShellEvents, createTerminalView } from "./view";

const TRANSPORT_KEY = "terminal-transport";

export function createVmTerminal(lifetime: AbortSignal, name: string): View {
  let transport = TRANSPORTS.find((option) => option === preferences.get(TRANSPORT_KEY)) ?? "Auto";

  async function open({ session, progress, output }: ShellEvents): Promise<RemoteShell> {
    const shell = new Shell((message) => connection.send(message), {
      output,
      exit: (code) => session.abort(`The shell exited with status ${code}.`),
      error: (message) => session.abort(new Error(message)),
    });
    const receive = shell.receive.bind(shell);
    const connection = await connect({ name, transport, session, progress, receive });
    return {
      label: connection.transport === "Relay" ? "Connected by relay" : "Connected by WebRTC",
      write: (input) => shell.write(input),
      resize: (columns, rows) => shell.resize(columns, rows),
    };
  }

  function controls(reconnect: () => void) {
    const choose = (option: Transport) => {
      if (option === transport) return;
      preferences.set(TRANSPORT_KEY, (transport = option));
      reconnect();
    };
    return <Segmented label="Transport" options={TRANSPORTS} value={transport} onChange={choose} />;
  }

  return createTerminalView(lifetime, { title: "Root shell", open, controls });
}

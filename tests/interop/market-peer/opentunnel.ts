// The peer's use of opentunnel: the units of its requester, the program of its bidder, and a server for both.

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { OpentunnelServer } from "../opentunnel/server.ts";
import { CloudConfig, oneshot } from "./cloud-config.ts";
import { serve, until } from "./support.ts";

const TUNNEL_UNIT = /^\/etc\/systemd\/system\/guest-tunnel-(?!report-).*\.service$/;

export interface Tunnel {
  tag: string;
  port: number;
  server: string;
}

/** Adds the units that serve a tunnel and report its URL. */
export function addTunnel(config: CloudConfig, { tag, port, server }: Tunnel): void {
  const report = oneshot(`/usr/local/bin/send-onnetwork.sh ${tag} $URL`);
  config.addUnit(`guest-tunnel-report-${tag}.service`, ["EnvironmentFile=/run/tunnel.env", ...report]);
  const script = config.addScript("guest-tunnel.sh", { tag, port: String(port), server });
  const wants = ["setup-guest-binaries.service"];
  config.prepend(config.addUnit(`guest-tunnel-${tag}.service`, [`ExecStart=${script}`], wants));
}

/** Returns the programs that the bidder installs for the tunnel units in `userData`. */
export function tunnelPrograms(userData: string, client?: string): Record<string, string> {
  const files = CloudConfig.parse(userData).document.write_files ?? [];
  if (!files.some(({ path }) => TUNNEL_UNIT.test(path))) return {};
  return { "/usr/local/bin/opentunnel": client ?? assert.fail("the bidder has no opentunnel") };
}

export function opentunnelCommands(directory: string) {
  let server: OpentunnelServer;
  return {
    /** Starts a server, and a site on the loopback interface that sandboxes share. Returns a tunnel to that site. */
    async startOpentunnel(tag: string): Promise<Tunnel> {
      server = new OpentunnelServer(directory);
      return { tag, port: await serve({ "/": () => "the site" }), server: await server.listen("http") };
    },
    /** Returns the JSON at a tunnel's URL. */
    async visit(url: string): Promise<unknown> {
      const { protocol, host } = new URL(url);
      assert.equal(protocol, "https:");
      await until(`a bridge for ${host}`, () => server.bridges.get(host));
      const socket = await server.visit(host);
      socket.write(`GET / HTTP/1.0\r\nHost: ${host}\r\n\r\n`);
      return JSON.parse((await text(socket)).split("\r\n\r\n")[1]);
    },
  };
}

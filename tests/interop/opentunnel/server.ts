// An opentunnel server, written from docs/protocol.md in anomalyco/opentunnel. A client's violation ends the process.
//
// Its host names do not resolve, so it has no public port: `visit` connects a TLS client directly to a bridge.

import assert from "node:assert/strict";
import { type X509Certificate, randomUUID } from "node:crypto";
import { type EventEmitter, once } from "node:events";
import * as http from "node:http";
import * as https from "node:https";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { json } from "node:stream/consumers";
import { type TLSSocket, connect } from "node:tls";
import { Authority } from "./authority.ts";
import { Bridge, type WebSocket } from "./bridge.ts";

// The package has no type declarations.
const { WebSocketServer } = createRequire(import.meta.url)("ws") as {
  WebSocketServer: new (options: { server: http.Server }) => EventEmitter;
};

export interface Tunnel {
  id: string;
  hostname: string;
  token: string;
  csr?: string;
  certificate?: X509Certificate;
}

interface Attach {
  type: string;
  token: string;
  transport: string;
  routes: string[];
  client: { version: string; max_conns: number };
}

type Reply = [status: number, body: object];

const failure = (status: number, _tag: string): Reply => [status, { _tag, message: _tag }];

export class OpentunnelServer {
  readonly authority: Authority;
  readonly tunnels: Tunnel[] = [];
  /** Maps each server name to the bridge that has claimed it. */
  readonly bridges = new Map<string, Bridge>();
  /** The states that the next polls of a certificate return before it is ready. */
  readonly certificateStates: object[] = [];
  /** The codes with which the next attempts to attach fail. */
  readonly attachErrors: string[] = [];

  constructor(directory: string) {
    this.authority = new Authority(directory);
  }

  /** Serves the API on a free loopback port, and returns its URL. */
  async listen(scheme: "http" | "https"): Promise<string> {
    const server = scheme === "http" ? http.createServer() : https.createServer(this.authority.issueForLoopback());
    server.on("request", (request: http.IncomingMessage, response: http.ServerResponse) => {
      void this.respond(request).then(([status, body]) => response.writeHead(status).end(JSON.stringify(body)));
    });
    new WebSocketServer({ server }).on("connection", (socket: WebSocket, { url }: http.IncomingMessage) => {
      assert.equal(socket.protocol, "opentunnel");
      const tunnel = this.tunnels.find(({ id }) => url === `/api/tunnel/${id}/connect`) ?? assert.fail(url);
      socket.once("message", (text: Buffer) => this.attach(socket, tunnel, JSON.parse(text.toString()) as Attach));
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    return `${scheme}://127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  /** Issues a certificate from the stored CSR. */
  issue(tunnel: Tunnel, days: number): X509Certificate {
    tunnel.certificate = this.authority.issueForTunnel(tunnel.csr ?? assert.fail("no CSR"), tunnel.hostname, days);
    return tunnel.certificate;
  }

  /** Opens a visitor's connection, and verifies the client's certificate. */
  async visit(servername: string): Promise<TLSSocket> {
    const bridge = this.bridges.get(servername) ?? assert.fail(`no bridge serves ${servername}`);
    const socket = connect({ socket: bridge.open(servername), servername, ca: this.authority.certificate });
    await once(socket, "secureConnect");
    return socket;
  }

  private async respond(request: http.IncomingMessage): Promise<Reply> {
    const { method, url, headers } = request;
    if (method === "POST" && url === "/api/tunnel") {
      assert.deepEqual(await json(request), {});
      const id = randomUUID().slice(-12);
      const tunnel = { id, hostname: `${id}.opentunnel.test` };
      const token = randomUUID();
      this.tunnels.push({ ...tunnel, token });
      return [201, { tunnel: { ...tunnel, state: "offline" }, token }];
    }
    const tunnel = this.tunnels.find(({ id }) => url === `/api/tunnel/${id}/certificate`);
    if (!tunnel) return failure(404, "NotFound");
    if (headers.authorization !== `Bearer ${tunnel.token}`) return failure(401, "Unauthorized");
    if (method === "POST") {
      if (tunnel.csr) return failure(409, "CertificateInProgressError");
      tunnel.csr = ((await json(request)) as { csr: string }).csr;
      return [202, { id: tunnel.id, state: { type: "issuing" } }];
    }
    const certificate = tunnel.certificate ?? this.issue(tunnel, 60);
    const expiry = new Date(certificate.validTo).toISOString();
    const ready = { type: "ready", certificate: certificate.toString(), chain: this.authority.certificate, expiry };
    return [200, { id: tunnel.id, state: this.certificateStates.shift() ?? ready }];
  }

  private attach(socket: WebSocket, tunnel: Tunnel, { type, token, transport, routes, client }: Attach): void {
    assert(type === "attach" && transport === "ws" && client.version && client.max_conns > 0, "invalid attach");
    const bridge = new Bridge(socket);
    const names = routes.map((route) => (route === "@" ? tunnel.hostname : `${route}.${tunnel.hostname}`));
    let code = this.attachErrors.shift();
    if (token !== tunnel.token) code = "bad_token";
    else if (!tunnel.certificate) code = "cert_not_ready";
    else if (names.some((name) => this.bridges.has(name))) code = "route_conflict";
    if (code) {
      bridge.send({ type: "attach_error", code });
      return socket.close();
    }
    for (const name of names) this.bridges.set(name, bridge);
    socket.on("close", () => names.forEach((name) => this.bridges.delete(name)));
    bridge.send({ type: "attached", session: randomUUID(), routes, heartbeat_ms: 1000, idle_timeout_ms: 120_000 });
    bridge.send({ type: "later_message" });
  }
}

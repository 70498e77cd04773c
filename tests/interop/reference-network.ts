// Runs the reference PLC directory and PDS until stdin closes, by default on free loopback ports.
//
// Prints their addresses and accounts as one line of JSON, then "network ready".
// The input line "tombstone DID" tombstones an account and prints "tombstoned DID".
// Instead of emailing the code that confirms an identity change, the PDS prints "emailed code CODE".

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { Server as HttpServer, RequestListener } from "node:http";
import { createServer as createHttpsServer } from "node:https";
import { type AddressInfo, type Server, createServer } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { PDS, envToCfg, envToSecrets } from "@atproto/pds";
import { Database, PlcServer } from "@did-plc/server";
import { readInput } from "./input.ts";

interface Input {
  /** An existing directory for the PDS's files. */
  directory: string;
  handles: string[];
  password: string;
  /** A PLC directory to use instead of the reference one. */
  plcUrl?: string | null;
  /** Makes both servers listen on `ip`, and the PDS serve HTTPS on port 443 with these PEM files. */
  https?: { ip: string; hostname: string; certificate: string; key: string };
}

const { directory, handles, password, plcUrl: externalPlcUrl, https } = readInput<Input>();
const ip = https?.ip ?? "127.0.0.1";

/** The servers' own `start` methods would listen on every interface, so they get bound sockets instead. */
async function bind(port = 0): Promise<{ socket: Server; port: number }> {
  const socket = createServer().listen(port, ip);
  await once(socket, "listening");
  return { socket, port: (socket.address() as AddressInfo).port };
}

/** Serves an HTTPS server or an Express app, whose type declarations are not installed. */
function serve(app: unknown, socket: Server): HttpServer {
  const server = (app as { listen(socket: Server): HttpServer }).listen(socket);
  server.keepAliveTimeout = 90_000;
  return server;
}

async function startPlc(): Promise<string> {
  const { socket, port } = await bind();
  serve(PlcServer.create({ db: Database.mock() }).app, socket);
  return `http://${ip}:${port}`;
}

const plcUrl = externalPlcUrl ?? (await startPlc());
const pdsListener = await bind(https ? 443 : 0);
const env = {
  devMode: true,
  hostname: https?.hostname ?? "localhost",
  port: pdsListener.port,
  didPlcUrl: plcUrl,
  crawlers: [],
  dataDirectory: directory,
  blobstoreDiskLocation: join(directory, "blobs"),
  serviceHandleDomains: [".test"],
  inviteRequired: false,
  adminPassword: randomBytes(32).toString("hex"),
  jwtSecret: randomBytes(32).toString("hex"),
  plcRotationKeyK256PrivateKeyHex: randomBytes(32).toString("hex"),
};
const pds = await PDS.create(envToCfg(env), envToSecrets(env));
// The PDS would look up the handles of other domains in the public DNS.
pds.ctx.idResolver.handle.resolve = () => Promise.resolve(undefined);
pds.ctx.mailer.sendPlcOperation = ({ token }) => Promise.resolve(console.log(`emailed code ${token}`));
await pds.ctx.sequencer.start();
const tls = https && { cert: readFileSync(https.certificate), key: readFileSync(https.key) };
const server = serve(tls ? createHttpsServer(tls, pds.app as RequestListener) : pds.app, pdsListener.socket);
if (tls) {
  // The PDS adds its WebSocket handler only to a server that its own `listen` has created.
  const plain = serve(pds.app, (await bind()).socket);
  server.on("upgrade", (request, socket, head) => plain.emit("upgrade", request, socket, head));
}
const pdsUrl = pds.ctx.cfg.service.publicUrl;

const accounts = [];
for (const handle of handles) {
  const response = await fetch(`${pdsUrl}/xrpc/com.atproto.server.createAccount`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ handle, password, email: `${handle}@example.com` }),
  });
  assert(response.ok, `cannot create ${handle}: ${await response.clone().text()}`);
  const { did, accessJwt } = (await response.json()) as { did: string; accessJwt: string };
  accounts.push({ did, handle, accessJwt });
}
console.log(JSON.stringify({ plcUrl, pdsUrl, accounts }));
console.log("network ready");

for await (const line of createInterface({ input: process.stdin })) {
  const [command, did] = line.split(" ");
  assert.equal(command, "tombstone");
  await pds.ctx.plcClient.tombstone(did, pds.ctx.plcRotationKey);
  console.log(`tombstoned ${did}`);
}
process.exit(0);

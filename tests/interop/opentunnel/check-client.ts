// Checks an opentunnel client against the tests' server. The guest's client and the original must both pass.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { promisify } from "node:util";
import { readInput } from "../input.ts";
import { until } from "../market-peer/support.ts";
import type { Bridge } from "./bridge.ts";
import { OpentunnelServer } from "./server.ts";

const { program, directory } = readInput<{ program: string; directory: string }>();
const server = new OpentunnelServer(directory);
const flags = ["--profile", "test", "--api", await server.listen("https")];
const client = join(directory, "opentunnel");
symlinkSync(program, client);
// The original registers a service if it finds systemctl in PATH.
const env = { PATH: directory, HOME: directory, TMPDIR: directory, SSL_CERT_FILE: server.authority.path };
const run = async (command: string) => (await promisify(execFile)(client, [...flags, command], { env })).stdout;
const untilTrue = (what: string, probe: () => boolean | Promise<boolean>) =>
  until(what, async () => (await probe()) || undefined);
const isConnected = async () => (await run("status")).includes("Service: connected");

// The target answers only after a half-close.
const target = createServer({ allowHalfOpen: true }, (socket) => {
  const chunks: Buffer[] = [];
  socket.on("data", (chunk: Buffer) => chunks.push(chunk));
  socket.on("end", () => socket.end(Buffer.concat(chunks)));
  socket.on("error", () => socket.destroy());
});
await once(target.listen(0, "127.0.0.1"), "listening");

/** Requires that `name` returns the bytes that it receives. Returns the serial number of its certificate. */
async function checkEcho(name: string, length: number): Promise<string> {
  const socket = await server.visit(name);
  const { serialNumber } = socket.getPeerCertificate();
  const sent = randomBytes(length);
  socket.end(sent);
  assert(sent.equals(await buffer(socket)), "the data was altered");
  return serialNumber;
}

function nextBridge(name: string, previous?: Bridge): Promise<Bridge> {
  return until("a new bridge", () => (server.bridges.get(name) === previous ? undefined : server.bridges.get(name)));
}

function waitForReset(bridge: Bridge, code: string) {
  return until(code, () => bridge.received.find((message) => message.code === code));
}

// A second `up` resumes the same tunnel.
server.certificateStates.push({ type: "failed", reason: "the CA is down" }, { type: "challenge", token: "", key: "" });
try {
  await assert.rejects(run("up"), /the CA is down/);
  await run("up");
} finally {
  await run("down");
}
assert.equal(server.tunnels.length, 1);
const [tunnel] = server.tunnels;
const files = join(directory, ".local/share/opentunnel/test");
const { hostname } = JSON.parse(readFileSync(join(files, "tunnel.json"), "utf8")) as { hostname: string };
assert.equal(hostname, tunnel.hostname);
for (const name of ["token", "private-key.pem"]) assert.equal(statSync(join(files, name)).mode & 0o777, 0o600);
assert(!(await isConnected()));

const address = `127.0.0.1:${(target.address() as AddressInfo).port}`;
mkdirSync(join(directory, ".config/opentunnel"), { recursive: true });
writeFileSync(join(directory, ".config/opentunnel/test.toml"), `[routes]\n"@" = "${address}"\nweb = "${address}"\n`);
const renewed = server.issue(tunnel, 90).serialNumber;
server.attachErrors.push("route_conflict");
const service = spawn(client, [...flags, "serve"], { env, stdio: ["ignore", "ignore", "pipe"] });
process.on("exit", () => service.kill("SIGKILL"));
let log = "";
service.stderr.on("data", (chunk: Buffer) => (log += chunk.toString())).pipe(process.stderr);

let bridge = await nextBridge(hostname);
await untilTrue("the status", isConnected);
await untilTrue("the renewed certificate", async () => (await checkEcho(hostname, 1)) === renewed);
await Promise.all([hostname, `web.${hostname}`, `web.${hostname}`].map((name) => checkEcho(name, 2 << 20)));
// More connections in turn than a client serves at once.
for (let count = 0; count < 300; count++) await checkEcho(hostname, 1);

bridge.open(`deeper.web.${hostname}`);
await waitForReset(bridge, "unknown_route");
bridge.send({ type: "ping", time_sent: 7 });
await until("a pong", () => bridge.received.find(({ type, time_sent }) => type === "pong" && time_sent === 7));
await until("a heartbeat", () => bridge.received.find(({ type }) => type === "ping"));

bridge.send({ type: "drain", reason: "restart" });
bridge = await nextBridge(hostname, bridge);
bridge.socket.terminate();
bridge = await nextBridge(hostname, bridge);
await checkEcho(hostname, 1);

target.close();
checkEcho(hostname, 1).catch(() => {});
await waitForReset(bridge, "upstream_connect_failed");
for (let count = 0; count < 300; count++) bridge.open(hostname);
await waitForReset(bridge, "too_many_connections");

tunnel.token = "revoked";
bridge.socket.terminate();
await untilTrue("the rejection", () => log.includes("bad_token"));
console.log("passed");
process.exit();

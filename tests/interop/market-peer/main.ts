// A party of the compute market that follows the formats and behaviour of the protocol's other implementation,
// publicdomainrelay/socialweb-computer-kcp. It shares no code with this project's bidder or requester.
//
// A test drives it with lines of the form `[ID, COMMAND, ARGUMENT]`. The reply is a line `reply ID: JSON`.

import { createInterface } from "node:readline";
import { readInput } from "../input.ts";
import { Account, type Login } from "./account.ts";
import { Bidder } from "./bidder.ts";
import { closeBrowsers } from "./data-channels.ts";
import { opentunnelCommands } from "./opentunnel.ts";
import { type Order, Requester } from "./requester.ts";
import { NestedRequester } from "./nested-requester.ts";
import { NSID } from "./protocol.ts";
import { type Image, Sandbox } from "./sandbox.ts";
import { follow } from "./stream.ts";
import { faults, until } from "./support.ts";
import { dialWebRtc, listenWebRtc } from "./webrtc.ts";

interface Input extends Login {
  role: "bidder" | "requester";
  /** The parent directory of sandboxes. */
  directory: string;
  /** The address at which VMs reach this host's loopback interface. */
  hostAddress: string;
}

type Commands = Record<string, (argument: never) => unknown>;

const input = readInput<Input>();
const nested = new NestedRequester();

async function requesterCommands(): Promise<Commands> {
  const account = await Account.open(input, "market_requester");
  const requester = new Requester(account);
  requester.hostAddress = input.hostAddress;
  return {
    listen: () => requester.listen(),
    setClusterTicket: (ticket: string) => (requester.cluster.ticket = ticket),
    dialWebRtc: (bidder: string) => dialWebRtc(account, bidder),
    followStream: (url: string) => follow(url, input.plcUrl, account.did, requester.useStreamOnly()),
    rent: (order: Order) => requester.rent(order),
    // The VM belongs to the other party, whose own provider is a fake.
    boot: ({ userData, ...image }: Image & { userData: string }) => new Sandbox(input.directory, userData, image).root,
    waitUntilHeld: (name: string) => requester.waitUntilHeld(name),
    changeSecret: ({ name, value }: { name: string; value: string }) => requester.changeSecret(name, value),
    waitForUrl: (name: string) => requester.waitForUrl(name),
    release: (name: string) => requester.release(name),
    startAgent: (name: string) => requester.tellGuest(name, NSID.agentStart),
    startNested: async (name: string) => (nested.target = await requester.startNested(name)),
    waitUntilTerminated: (name: string) => requester.waitUntilTerminated(name),
  };
}

async function bidderCommands(): Promise<Commands> {
  const account = await Account.open(input, "bidder_attestation");
  const bidder = new Bidder(account);
  bidder.controlPlane.hostAddress = input.hostAddress;
  return {
    listen: () => bidder.listen(),
    offer: (ticket: string) => bidder.offer(ticket),
    offerWebRtc: async ({ relayUrl, port }: { relayUrl: string; port: number }) =>
      bidder.offer(await listenWebRtc(account, relayUrl, input.plcUrl, port), "webrtc"),
    delayEvents: (milliseconds: number) => (bidder.eventDelayMs = milliseconds),
    setReporterTimeout: (seconds: number) => (bidder.controlPlane.reporterTimeoutSeconds = seconds),
    withholdReceipt: (role: string) => void bidder.withheldReceipts.add(role),
    waitForAccept: (role: string) => until(`the accept of ${role}`, () => bidder.accepted.has(role) || undefined),
    waitForDenial: (role: string) => until(`the denial of ${role}`, () => bidder.denials.get(role)),
    followStream: async (url: string) => follow(url, input.plcUrl, account.did, await bidder.useStreamOnly()),
    issueReceipt: (role: string) => bidder.withheldReceipts.delete(role),
    boot: async ({ role, ticket }: { role: string; ticket: string }) =>
      (await bidder.machine(role)).boot(input.directory, ticket),
    firstUserData: async () => (await bidder.machine()).userData(),
    setOpentunnelProgram: (path: string) => (bidder.controlPlane.opentunnelProgram = path),
    hostNested: ({ program, ...target }: Pick<Order, "bidder" | "bidderUrl"> & { program: string }) => {
      bidder.controlPlane.program = program;
      nested.target = target;
    },
    expire: (hours: number) => bidder.expire(hours),
    waitUntilTerminated: async (role: string) => {
      const machine = await bidder.machine(role);
      return until(`the end of ${role}`, () => machine.endReason);
    },
  };
}

/** Rejects at the first fault, which a command could otherwise wait on until its timeout. */
const firstFault = new Promise((_, reject) => {
  setInterval(() => faults.length > 0 && reject(new Error(faults[0])), 50);
});
firstFault.catch(() => {});

const commands: Commands = await (input.role === "bidder" ? bidderCommands() : requesterCommands());
Object.assign(commands, opentunnelCommands(input.directory));
commands.openNested = (handle: string) => nested.open({ ...input, handle });
commands.nestedRentals = () => nested.rentals();
// The test kills the peer after this command, which would leave the profile of a running browser behind.
commands.faults = () => closeBrowsers().then(() => faults);
// A command may still be waiting when the test is killed.
process.stdin.on("end", () => process.exit());
for await (const line of createInterface(process.stdin)) {
  const [id, name, argument] = JSON.parse(line) as [number, string, never];
  const run = async () => ({ output: await Promise.race([commands[name](argument), firstFault]) });
  const reply = await run().catch((error: unknown) => ({ error: String(error) }));
  console.log(`reply ${id}: ${JSON.stringify(reply)}`);
}

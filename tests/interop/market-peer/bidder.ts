// The peer as a bidder. It negotiates contracts, and `machine.ts` serves their VMs.
//
// Unlike this project's bidder, it only queues a call before it answers, and never checks that an accept still exists.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { type Account, receiptBinding } from "./account.ts";
import { CloudConfig } from "./cloud-config.ts";
import { type Accept, ControlPlane, Machine, type Terms } from "./machine.ts";
import { findViolations } from "./policy.ts";
import { type Event, NSID, type Ref, type Stored, type Vm, bidKey, link, parseUri, receiptKey } from "./protocol.ts";
import type { Consumer } from "./stream.ts";
import { type Routes, reportFault, serve, until } from "./support.ts";

const HOUR_MS = 3_600_000;
const DEFAULT_LIFETIME_MS = 24 * HOUR_MS;
const EXPIRY_GRACE_MS = HOUR_MS / 6;
const HEARTBEAT_INTERVAL_MS = 60_000;

interface Rfp {
  payload: Ref;
  policies?: Ref[];
  submitBid?: string;
}

export class Bidder {
  readonly controlPlane: ControlPlane;
  /** How long an event waits in the queue before the bidder reads its payload. */
  eventDelayMs = 0;
  /** The roles of the VMs whose receipts wait. */
  readonly withheldReceipts = new Set<string>();
  /** The roles of the VMs whose accepts the bidder has verified. */
  readonly accepted = new Set<string>();
  /** The violations of the policy, by the role of the denied VM. */
  readonly denials = new Map<string, string>();
  private readonly bids = new Map<string, Omit<Terms, "accept" | "receipt"> & { rfp: Stored<Rfp> }>();
  private readonly queued = new Set<string>();
  private readonly account: Account;

  constructor(account: Account) {
    this.account = account;
    this.controlPlane = new ControlPlane(account);
  }

  /** Returns the ports of the market's procedures and of the guests' control plane. */
  async listen() {
    return { market: await serve(this.routes()), guest: await this.controlPlane.listen() };
  }

  /** Publishes an offering with one endpoint. */
  async offer(address: string, kind = "iroh"): Promise<void> {
    const fields = { appliesTo: [NSID.vm], endpoints: [{ kind, address }], maxCpus: 4, maxMem: "8G" };
    const beat = () => this.account.write(NSID.heartbeat, "self", { offering });
    const offering = `at://${this.account.did}/${NSID.offering}/self`;
    await beat();
    await this.account.write(NSID.offering, "self", fields);
    setInterval(() => void beat().catch(reportFault), HEARTBEAT_INTERVAL_MS);
  }

  /** Waits for the VM with this role, or else for the first one. */
  machine(role?: string): Promise<Machine> {
    const matches = ({ terms }: Machine) => role === undefined || terms.vm.value.role === role;
    return until(`the VM ${role ?? ""}`, () => this.controlPlane.machines.find(matches));
  }

  /** Ends the VMs that will have expired `hours` from now, and returns their roles. */
  async expire(hours: number): Promise<string[]> {
    const expired = this.controlPlane.machines.filter(({ terms: { vm, accept }, endReason }) => {
      const defaultEnd = Date.parse(accept.value.createdAt as string) + DEFAULT_LIFETIME_MS;
      const end = vm.value.expiresAt ? Date.parse(vm.value.expiresAt) : defaultEnd;
      return !endReason && end + EXPIRY_GRACE_MS <= Date.now() + hours * HOUR_MS;
    });
    await Promise.all(expired.map((machine) => machine.terminate("expired")));
    return expired.map(({ terms }) => terms.vm.value.role);
  }

  /** Removes the offering's endpoints and stops all calls. Returns the handler for the stream's records. */
  async useStreamOnly(): Promise<Consumer> {
    const { account } = this;
    this.controlPlane.isStreamOnly = true;
    await account.write(NSID.offering, "self", { appliesTo: [NSID.vm], endpoints: [] });
    return (collection, ref) =>
      this.enqueue(ref, async () => {
        if (collection === NSID.rfp) await this.bid(ref);
        if (collection === NSID.accept) await this.provision(ref);
        if (collection === NSID.event) await this.applyEvent(await account.resolveSigned<Event>(ref));
      });
  }

  /** With only the stream, the key is one that the requester cannot compute, so that polling finds nothing. */
  private recordKey(derived: string): string {
    return this.controlPlane.isStreamOnly ? `${derived}-streamed` : derived;
  }

  private async isAllowed(rfp: Stored<Rfp>, vm: Stored<Vm>): Promise<boolean> {
    const violations = await findViolations(this.account, rfp.value.policies ?? [], "bidder", parseUri(rfp.uri).repo);
    if (!violations) return true;
    console.log(`denied ${vm.value.role}: ${violations}`);
    this.denials.set(vm.value.role, violations);
    return false;
  }

  private routes(): Routes {
    const { account } = this;
    return {
      [`/xrpc/${NSID.submitRfp}`]: async ({ bearer, body }) => {
        const rfp = { uri: body.rfpUri, cid: body.rfpCid } as Ref;
        await account.authenticate(bearer, NSID.submitRfp, rfp.uri);
        this.enqueue(rfp, () => this.bid(rfp));
        return { ok: true, name: bidKey(account.did, rfp), phase: "Deciding" };
      },
      [`/xrpc/${NSID.submitAccept}`]: async ({ bearer, body }) => {
        const accept = { uri: body.acceptUri, cid: body.acceptCid } as Ref;
        await account.authenticate(bearer, NSID.submitAccept, accept.uri);
        this.enqueue(accept, () => this.provision(accept));
        return { ok: true, id: receiptKey(accept), ...body };
      },
      [`/xrpc/${NSID.submitEvent}`]: async ({ bearer, body }) => {
        const event = await account.receiveEvent(bearer, body);
        this.enqueue(event, () => this.applyEvent(event));
      },
    };
  }

  /** Processes a record in the background, once. */
  private enqueue({ uri }: Ref, work: () => Promise<void>): void {
    if (this.queued.has(uri)) return;
    this.queued.add(uri);
    work().catch(reportFault);
  }

  private async bid(ref: Ref): Promise<void> {
    const { account } = this;
    const rfp = await account.resolveSigned<Rfp>(ref);
    const vm = await account.resolve<Vm>(rfp.value.payload);
    assert(vm.value.role, "the VM has no role");
    assert.match(vm.value.mem ?? "4G", /^\d+[MG]/);
    assert(vm.value.expiresAt === undefined || Date.parse(vm.value.expiresAt) > Date.now(), "the VM has expired");
    CloudConfig.parse(vm.value.user_data);
    if (!(await this.isAllowed(rfp, vm))) return;
    const key = this.recordKey(bidKey(account.did, rfp));
    const config = await account.write(NSID.identity, `${key}-config`, this.controlPlane.identity());
    const price = await account.writeSigned(NSID.freeBid, `${key}-payload`, { reason: "free", cost: 0 });
    const uri = `at://${account.did}/${NSID.bid}/${key}`;
    this.bids.set(uri, { rfp, vm, config });
    const fields = { rfp: link(rfp), payload: link(price), config: link(config) };
    const bid = await account.writeSigned(NSID.bid, key, fields);
    await this.controlPlane.notify(rfp.value.submitBid, parseUri(rfp.uri).repo, NSID.submitBid, bid);
  }

  private async provision(ref: Ref): Promise<void> {
    const accept = await this.account.resolveSigned<Accept>(ref);
    const bid = this.bids.get(accept.value.bid.uri);
    assert(bid, "the accept is for an unknown bid");
    assert.deepEqual(link(accept.value.rfp), link(bid.rfp));
    assert.equal(parseUri(accept.uri).repo, parseUri(bid.rfp.uri).repo);
    if (!(await this.isAllowed(bid.rfp, bid.vm))) return;
    const { role } = bid.vm.value;
    this.accepted.add(role);
    await until(`the permission to confirm ${role}`, () => !this.withheldReceipts.has(role) || undefined);
    const fields = {
      $type: NSID.receipt,
      createdAt: new Date().toISOString(),
      rfp: link(bid.rfp),
      bid: link(accept.value.bid),
      accept: link(accept),
      payload: null,
      ...(accept.value.submitEvent && { submitEvent: accept.value.submitEvent }),
    };
    const bound = { ...fields, cid: receiptBinding(fields, accept) };
    const receipt = await this.account.writeSigned(NSID.receipt, this.recordKey(receiptKey(accept)), bound);
    this.controlPlane.machines.push(new Machine(this.controlPlane, { ...bid, accept, receipt }));
  }

  private async applyEvent({ uri, value: event }: Stored<Event>): Promise<void> {
    const machine = await until(`the VM of ${uri}`, () =>
      this.controlPlane.machines.find(({ terms }) => terms.receipt.uri === event.receipt.uri),
    );
    assert.equal(parseUri(uri).repo, machine.requester);
    await sleep(this.eventDelayMs);
    if (machine.endReason) return;
    // This fails if the requester has deleted the payload, and the VM then keeps running.
    const payload = await this.account.resolveSigned(event.payload);
    if (payload.value.$type === NSID.delete) await machine.terminate("deleted_on_request", payload);
    else machine.received.push(payload.value);
  }
}

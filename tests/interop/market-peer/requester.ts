// The peer as a requester.

import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { Encrypter, armor } from "age-encryption";
import { type Account, receiptBinding } from "./account.ts";
import { AGENT_CONFIG_DIRECTORY, CloudConfig, oneshot } from "./cloud-config.ts";
import { Cluster, type Identity, nodeAudience, verifyToken } from "./cluster.ts";
import { type Tunnel, addTunnel } from "./opentunnel.ts";
import { findViolations } from "./policy.ts";
import { type Event, NSID, type Ref, type SecretFile, type Stored, link, parseUri } from "./protocol.ts";
import { bidKey, receiptKey, requesterKey, tokenSubject } from "./protocol.ts";
import { REFERENCE_PATH, REQUEST_PATH, type Services, addServices } from "./guest-services.ts";
import type { Consumer } from "./stream.ts";
import { type Fields, HttpError, type Routes, reportFault, serve, sha256, until } from "./support.ts";

const ASSOCIATION_LIFETIME_MS = 24 * 3_600_000;
const SECRET_PATH = "/etc/peer/secret";

const WORKFLOW = `name: requester-tangled-vouch
on: {workflow_dispatch: {inputs: {self-did: {}, counterparty-did: {}, perspective: {}, mode: {}}}}
jobs:
  policy:
    runs-on: self-hosted
    outputs:
      allow: \${{ steps.vouch.outputs.allow }}
      violations: \${{ steps.vouch.outputs.violations }}
    steps:
      - id: vouch
        uses: tangy/policy-requester-tangled-vouch@v1
        with:
          self-did: \${{ inputs.self-did }}
          counterparty-did: \${{ inputs.counterparty-did }}
          perspective: \${{ inputs.perspective }}
          mode: \${{ inputs.mode }}
`;

export interface Order extends Services {
  name: string;
  bidder: string;
  /** A local proxy for an endpoint in the bidder's offering. */
  bidderUrl: string;
  /** With `fallback`, `getSecrets` is unavailable. With `sealed`, the VM does not try it. */
  secrets?: "direct" | "fallback" | "sealed";
  /** Whether the VM joins the peer's cluster. */
  node?: boolean;
  tunnel?: Tunnel;
  disk?: string;
  expiresAt?: string;
}

interface Contract {
  order: Order;
  /** The records that the release deletes. */
  records: Ref[];
  secrets: SecretFile[];
  identity?: Identity;
  receipt?: Stored;
  /** The newest payload of each type of the bidder's events. */
  events: Map<string, Fields>;
  /** The secret as the VM has sent it back. */
  echo?: unknown;
  /** The key to which the current secrets have been sealed. */
  sealedTo?: unknown;
  /** The URL of the order's tunnel. */
  url?: string;
}

/** Requires the formats that the peer checks before it believes an event. */
function checkPayload(payload: Fields): void {
  if (payload.$type === NSID.onNetwork && payload.tag === undefined) {
    assert.equal(payload.kind ?? "iroh", "iroh");
    assert.match(payload.address as string, /^(iroh:\/\/)?endpoint[a-z2-7]+$/);
  } else if (payload.$type === NSID.hostKeys) {
    const keys = payload.keys as { type: string; publicKey: string; fingerprint: string }[];
    assert(keys.some(({ type }) => type === "ssh-ed25519"));
    for (const { type, publicKey, fingerprint } of keys) {
      const blob = Buffer.from(publicKey, "base64");
      assert.equal(blob.subarray(4, 4 + blob.readUInt32BE()).toString(), type);
      assert.equal(fingerprint, `SHA256:${sha256(blob).toString("base64").replace("=", "")}`);
    }
  } else if (payload.$type === NSID.publicKey) {
    assert.equal(payload.kind, "age-x25519");
  }
  if (payload.$type === NSID.hostKeys || payload.$type === NSID.terminated) {
    assert(Date.parse(payload.observedAt as string), "the event has no observedAt");
  }
}

export class Requester {
  readonly cluster = new Cluster();
  /** The port of the callbacks and of `getSecrets`, and that of the cluster. */
  ports = { requester: 0, cluster: 0 };
  /** The address at which VMs reach this host's loopback interface. */
  hostAddress = "127.0.0.1";
  private readonly contracts = new Map<string, Contract>();
  /** The records that the stream has announced, by URI. If it is set, the requester makes and takes no calls. */
  private streamed?: Map<string, Ref>;
  private readonly account: Account;

  constructor(account: Account) {
    this.account = account;
  }

  async listen() {
    this.ports = { requester: await serve(this.routes()), cluster: await serve(this.cluster.routes) };
    return this.ports;
  }

  /** Stops all calls. Returns the handler for the stream's records. */
  useStreamOnly(): Consumer {
    const streamed = new Map<string, Ref>();
    this.streamed = streamed;
    return (collection, ref) => {
      streamed.set(ref.uri, ref);
      if (collection !== NSID.event) return;
      this.account.resolveSigned<Event>(ref).then((event) => this.applyEvent(event)).catch(reportFault);
    };
  }

  /** Rents a VM, and returns the record key of the receipt. */
  async rent(order: Order): Promise<string> {
    const { account } = this;
    const { name, bidder, bidderUrl, disk = "50G", expiresAt } = order;
    const secrets = [{ path: SECRET_PATH, value: `${randomUUID()}\n` }];
    const contract: Contract = { order, records: [], secrets, events: new Map() };
    this.contracts.set(name, contract);
    const callback = this.streamed ? undefined : `http://127.0.0.1:${this.ports.requester}`;

    const size = { cpus: 1, mem: "1G", disk, network: "500G" };
    const config = CloudConfig.parse(this.userData(order));
    addServices(config, order);
    const request = { role: name, user_data: config.render(), ...size, expiresAt };
    const vm = await account.write(NSID.vm, undefined, request);
    const policy = await account.write(NSID.policy, undefined, { name: "requester-tangled-vouch", workflow: WORKFLOW });
    const terms = { payload: link(vm), policies: [link(policy)], domain: "compute", ...(callback && { submitBid: callback }) };
    const rfp = await account.writeSigned(NSID.rfp, undefined, terms);
    if (!this.streamed) {
      const reply = await account.call<Fields>(bidderUrl, bidder, NSID.submitRfp, { rfpUri: rfp.uri, rfpCid: rfp.cid });
      assert(!reply.declined, JSON.stringify(reply));
    }
    const findBid = () => this.findReply<{ rfp: Ref; payload: Ref; config: Ref }>(bidder, NSID.bid, bidKey(bidder, rfp));
    const bid = await account.verify(await until(`a bid for ${name}`, findBid));
    assert.deepEqual(link(bid.value.rfp), link(rfp));
    assert.equal((await account.resolveSigned(bid.value.payload)).value.$type, NSID.freeBid);
    const violations = await findViolations(account, [policy], "requester", bidder);
    assert(!violations, `the policy denies the bid: ${violations}`);

    const acceptKey = requesterKey("accept", account.did, name, rfp.uri, rfp.cid, bid.uri, bid.cid);
    if (order.secrets) await this.grantTokens(contract, bid.value.config, acceptKey);
    if (order.nested) {
      const uri = `at://${account.did}/${NSID.accept}/${acceptKey}`;
      const challenge = { principal: account.did, contract: uri, nonce: randomBytes(24).toString("hex") };
      secrets.push({ path: REQUEST_PATH, value: JSON.stringify(challenge) });
    }
    const choice = { rfp: link(rfp), bid: link(bid), ...(callback && { submitEvent: callback }) };
    const accept = await account.writeSigned(NSID.accept, acceptKey, choice);
    contract.records.push(accept, rfp, vm, policy);
    // A requester repeats the call until it sees the receipt, so a bidder must expect copies.
    const submit = () =>
      account.call(bidderUrl, bidder, NSID.submitAccept, { acceptUri: accept.uri, acceptCid: accept.cid });
    if (!this.streamed) await Promise.all([submit(), submit()]);
    const receipt = await until(`a receipt for ${name}`, () => this.findReply(bidder, NSID.receipt, receiptKey(accept)));
    assert.equal(receipt.value.cid, receiptBinding(receipt.value, accept), "the receipt is not bound to the accept");
    contract.receipt = await account.verify(receipt);
    return parseUri(receipt.uri).rkey;
  }

  /** Waits until the VM has its address, host keys and secrets, and a node has joined. Returns the secrets' source. */
  async waitUntilHeld(name: string): Promise<unknown> {
    const contract = this.contract(name);
    for (const type of [NSID.onNetwork, NSID.hostKeys]) await this.waitForEvent(name, type);
    const applied = await this.waitForEvent(name, NSID.secretsApplied);
    assert.equal(applied.count, contract.secrets.length);
    assert.equal(await until(`the secret from ${name}`, () => contract.echo), contract.secrets[0].value);
    if (contract.order.node) await until(`${name} to join`, () => this.cluster.joined.has(name) || undefined);
    return applied.via;
  }

  /** Announces a new value of the secret, and returns the source that the VM reports for it. */
  async changeSecret(name: string, value: string): Promise<unknown> {
    const contract = this.contract(name);
    contract.secrets[0].value = value;
    contract.sealedTo = undefined;
    for (const type of [NSID.secretsRequested, NSID.secretsApplied]) contract.events.delete(type);
    await this.tellGuest(name, NSID.secretsUpdated);
    return (await this.waitForEvent(name, NSID.secretsApplied)).via;
  }

  waitForUrl(name: string): Promise<string> {
    return until(`the URL of ${name}`, () => this.contract(name).url);
  }

  /** Sends an event to the VM's guest agent. */
  async tellGuest(name: string, type: string, fields: Fields = {}): Promise<void> {
    const id = randomUUID();
    const keys = ["contract-event", "contract-event-envelope"].map((stem) => requesterKey(stem, id));
    await this.sendEvent(this.contract(name), type, keys, fields);
  }

  /** Starts the VM's nested requester, verifies its account, and delivers the association as a secret. */
  async startNested(name: string): Promise<Order> {
    const { account } = this;
    const { order, secrets, records, receipt } = this.contract(name);
    await this.tellGuest(name, NSID.r2Start, { name: "nested", hold: true });
    const agent = (await this.waitForEvent(name, NSID.requesterDid)).did as string;
    const proof = (await account.find(agent, NSID.associationRequest, account.did))?.value;
    const challenge: unknown = JSON.parse(secrets.find(({ path }) => path === REQUEST_PATH)?.value ?? "");
    assert.deepEqual({ principal: proof?.principal, contract: proof?.contract, nonce: proof?.nonce }, challenge);
    const expiresAt = new Date(Date.now() + ASSOCIATION_LIFETIME_MS).toISOString();
    const grant = await account.write(NSID.association, agent, { agent, contract: receipt?.value.accept, expiresAt });
    records.push(grant, await account.write(NSID.endorsement, agent, { agent }));
    secrets.push({ path: REFERENCE_PATH, value: `${grant.uri}#${grant.cid}\n` });
    await this.tellGuest(name, NSID.secretsUpdated);
    return order;
  }

  /** Sends the delete event, and deletes all records of the contract as soon as the call has succeeded. */
  async release(name: string, { awaitsTermination = false } = {}): Promise<void> {
    const contract = this.contract(name);
    if (contract.order.nested) {
      await this.tellGuest(name, NSID.r2Release);
      const { ok, message } = await this.waitForEvent(name, NSID.r2Released);
      assert.equal(ok, true, message as string);
    }
    const keys = ["delete", "event"].map((stem) => requesterKey(stem, contract.receipt?.uri ?? ""));
    await this.sendEvent(contract, NSID.delete, keys, { reason: "released" });
    // Without a call, only the end of the VM shows that the bidder has read the event.
    if (this.streamed) await this.waitUntilTerminated(name);
    if (awaitsTermination) assert.equal(await this.waitUntilTerminated(name), "deleted_on_request");
    await Promise.all(contract.records.map((record) => this.account.delete(record)));
  }

  /** Returns the reason that the bidder reports for the end of the VM. */
  async waitUntilTerminated(name: string): Promise<unknown> {
    return (await this.waitForEvent(name, NSID.terminated)).reason;
  }

  private routes(): Routes {
    const { account } = this;
    return {
      [`/xrpc/${NSID.submitBid}`]: async ({ bearer, body: { uri, cid, record } }) => {
        await account.authenticate(bearer, NSID.submitBid, uri as string);
        await account.verify({ uri, cid, value: record } as Stored);
      },
      [`/xrpc/${NSID.submitEvent}`]: async ({ bearer, body }) => {
        await this.applyEvent(await account.receiveEvent(bearer, body));
      },
      [`/xrpc/${NSID.getSecrets}/`]: async ({ rest, bearer }) => {
        const { order, identity, secrets } = this.contract(rest);
        if (order.secrets !== "direct" || !identity) throw new HttpError(503, "NotReady");
        await verifyToken(bearer, `${identity.issuer}/.well-known/keys`, identity, this.secretsAudience());
        return secrets;
      },
      "/echo/": ({ rest, body }) => {
        this.contract(rest).echo = body.value;
      },
    };
  }

  private async applyEvent({ value: event }: Stored<Event>): Promise<void> {
    // An event can arrive before the requester has read the receipt.
    const contract = await until(`the contract of ${event.payload.uri}`, () =>
      [...this.contracts.values()].find(({ receipt }) => receipt?.uri === event.receipt.uri),
    );
    assert.equal(parseUri(event.payload.uri).repo, contract.order.bidder);
    const payload = (await this.account.resolveSigned(event.payload)).value;
    checkPayload(payload);
    const isUrl = payload.$type === NSID.onNetwork && payload.kind === "https";
    if (isUrl && payload.tag === contract.order.tunnel?.tag) contract.url = payload.address as string;
    contract.events.set(payload.$type as string, payload);
    await this.sealIfRequested(contract);
  }

  /** Reads a bidder's record. With only the stream, the record must have appeared there. */
  private async findReply<T>(bidder: string, collection: string, rkey: string): Promise<Stored<T> | undefined> {
    if (!this.streamed) return this.account.find<T>(bidder, collection, rkey);
    const ref = this.streamed.get(`at://${bidder}/${collection}/${rkey}`);
    return ref && this.account.resolve<T>(ref);
  }

  private userData({ name, secrets, node, tunnel }: Order): string {
    const base = `http://${this.hostAddress}:${this.ports.requester}`;
    const settings = { apt: { preserve_sources_list: true }, disable_root: false, ssh_pwauth: false };
    const config = new CloudConfig({ ...settings, packages: ["openssh-server", "jq", "curl"] });
    // A sandbox shares this host's ports, so the guest uses the number of one that the peer already holds.
    const port = this.ports.cluster;
    const listener = config.addScript("iroh-listener.sh", { target: `127.0.0.1:${port}` });
    config.append(config.addUnit("iroh.service", [`ExecStart=${listener}`]));
    if (tunnel) addTunnel(config, tunnel);
    if (!secrets) return config.render();

    const getSecrets = secrets !== "sealed";
    config.addFile(`${AGENT_CONFIG_DIRECTORY}/secrets.json`, JSON.stringify({ fallback: "sealed", getSecrets }));
    if (getSecrets) {
      const source = { audience: this.secretsAudience(), url: `${base}/xrpc/${NSID.getSecrets}/${name}` };
      const script = config.addScript("setup-secrets.sh", source);
      config.prepend(config.addUnit("setup-secrets.service", oneshot(script), ["guest-login.service"]));
    }
    const workload = config.addScript("workload.sh", { secret_path: SECRET_PATH, url: `${base}/echo/${name}` });
    config.append(config.addUnit("workload.service", oneshot(workload)));
    if (node) {
      config.addFile("/etc/socialweb/node/join.json", JSON.stringify({ dumbpipePath: "/usr/local/bin/dumbpipe" }));
      const join = config.addScript("join.sh", { vault: `127.0.0.2:${port}`, api_server: `127.0.0.3:${port}` });
      config.append(config.addUnit("join.service", [`ExecStart=${join}`]));
    }
    return config.render();
  }

  /** Publishes the audiences for which the bidder may issue tokens to the VM. */
  private async grantTokens(contract: Contract, config: Ref, acceptKey: string): Promise<void> {
    const { name, bidder, node } = contract.order;
    const issuer = (await this.account.resolve<{ issuer_uri: string }>(config)).value.issuer_uri;
    const subject = tokenSubject(bidder, this.account.did, name);
    contract.identity = { issuer, subject };
    if (node) contract.secrets.push(...this.cluster.admit(name, contract.identity));
    const audiences = { [name]: this.secretsAudience(), ...(node && { [`${name}-node`]: nodeAudience(name) }) };
    const roles = Object.entries(audiences).map(([role_name, aud]) => {
      return [role_name, { role_name, definition: { iss: issuer, aud, sub: subject, policies: [] } }] as const;
    });
    const grant = { roles: Object.fromEntries(roles), policies: {} };
    contract.records.push(await this.account.write(NSID.grant, `node.${acceptKey}`, grant));
  }

  private async sealIfRequested(contract: Contract): Promise<void> {
    const key = contract.events.get(NSID.publicKey);
    if (key?.tag !== "secrets" || contract.sealedTo === key.key || !contract.events.has(NSID.secretsRequested)) return;
    contract.sealedTo = key.key;
    const encrypter = new Encrypter();
    encrypter.addRecipient(key.key as string);
    const ciphertext = armor.encode(await encrypter.encrypt(JSON.stringify(contract.secrets)));
    await this.tellGuest(contract.order.name, NSID.secrets, { ciphertext });
  }

  private async sendEvent({ order, receipt, records }: Contract, type: string, keys: string[], fields: Fields) {
    assert(receipt, `${order.name} has no receipt`);
    const { payload, event } = await this.account.writeEvent(receipt, type, keys, fields);
    records.push(payload, event);
    if (!this.streamed) await this.account.submit(order.bidderUrl, order.bidder, NSID.submitEvent, event);
  }

  private waitForEvent(name: string, type: string): Promise<Fields> {
    return until(`${type} from ${name}`, () => this.contract(name).events.get(type));
  }

  private secretsAudience(): string {
    return `api://ATProto?actx=${this.account.did}`;
  }

  private contract(name: string): Contract {
    return this.contracts.get(name) ?? assert.fail(`there is no contract ${name}`);
  }
}

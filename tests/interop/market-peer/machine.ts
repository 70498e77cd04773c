// A VM of the peer's bidder: the additions to its user data, the control plane that it calls, and its events.

import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { SignJWT, jwtVerify } from "jose";
import type { Account } from "./account.ts";
import { AGENT_CONFIG_DIRECTORY, CloudConfig, guestScript, oneshot } from "./cloud-config.ts";
import { type Channel, runAgent } from "./guest-agent.ts";
import { tunnelPrograms } from "./opentunnel.ts";
import { hasServices, runServices, supportServices } from "./guest-services.ts";
import { type Grant, NSID, type Ref, type Stored, type Vm, bidderEventKeys, link, parseUri } from "./protocol.ts";
import { tokenSubject } from "./protocol.ts";
import { Sandbox } from "./sandbox.ts";
import { type Fields, HttpError, reportFault, serve, sha256 } from "./support.ts";

const ACCEPT_PATH = "/root/secrets/publicdomainrelay.com/market/accept.json";
const ISSUER_PATH = "/v1/identity/oidc";
const REPORTER_UNIT = "guest-onnetwork.service";
const GUEST_EVENTS = [NSID.publicKey, NSID.secretsRequested, NSID.secretsApplied, NSID.requesterDid, NSID.r2Released];

export interface Accept {
  rfp: Ref;
  bid: Ref;
  submitEvent?: string;
}

/** The records of a contract. */
export interface Terms {
  rfp: Stored;
  vm: Stored<Vm>;
  config: Stored;
  accept: Stored<Accept>;
  receipt: Stored;
}

/** The HTTP server that issues tokens to VMs and takes their events. */
export class ControlPlane {
  /** Whether the bidder makes no calls. */
  isStreamOnly = false;
  readonly machines: Machine[] = [];
  /** The address at which VMs reach this host's loopback interface. */
  hostAddress = "127.0.0.1";
  port = 0;
  /** The text of the guest tool `socialweb-computer`. */
  program = "";
  /** How long the reporter of a new VM waits for its address. */
  reporterTimeoutSeconds = 90;
  /** The client for the VMs that ask for opentunnel. */
  opentunnelProgram?: string;
  private readonly keys = generateKeyPairSync("ec", { namedCurve: "P-256" });
  readonly account: Account;

  constructor(account: Account) {
    this.account = account;
  }

  private get issuer(): string {
    return `http://127.0.0.1:${this.port}${ISSUER_PATH}`;
  }

  async listen(): Promise<number> {
    const jwk = { ...this.keys.publicKey.export({ format: "jwk" }), kid: "1", alg: "ES256", use: "sig" };
    const loggedIn = (secret: string) => this.machines.find((machine) => machine.secret === secret) ?? assert.fail();
    this.port = await serve({
      [`${ISSUER_PATH}/.well-known/keys`]: () => ({ keys: [jwk] }),
      "/v1/auth/bind": ({ bearer, body }) => loggedIn(bearer).reportHostKey(body.value as string),
      "/v1/auth/token": ({ bearer, body }) => this.issue(loggedIn(bearer), body.value as string),
      "/v1/events": async ({ bearer, body }) => {
        const isAddressed = ({ terms: { accept } }: Machine) =>
          accept.uri === body.acceptUri && accept.cid === body.acceptCid;
        const machine = this.machines.find(isAddressed) ?? assert.fail("the event is for an unknown accept");
        await jwtVerify(bearer, this.keys.publicKey, { audience: machine.eventsAudience });
        await machine.publish(body.record as Fields);
      },
    });
    return this.port;
  }

  /** Returns the workload identity that a bid promises. */
  identity(): Fields {
    return {
      issuer_uri: this.issuer,
      actx: this.account.did.split(":").at(-1),
      subject: "actx:{actx}:plc:{did-plc-key}:role:{role}",
      to_issue: "openbao-identity-oidc",
      url_route: `${ISSUER_PATH}/token`,
      token_path: "/root/secrets/openbao/token",
      url_path: "/root/secrets/digitalocean.com/serviceaccount/base_url",
      accept_path: ACCEPT_PATH,
    };
  }

  /** Calls a requester's callback, if it has one. The requester may already have seen the record and moved on. */
  async notify(callback: string | undefined, requester: string, method: string, record: Stored): Promise<void> {
    if (!callback || this.isStreamOnly) return;
    await this.account.submit(callback, requester, method, record).catch((error: unknown) => {
      if (error instanceof HttpError && error.status === 401) throw error;
      console.log(`${method} failed: ${String(error)}`);
    });
  }

  /** Issues a token if the requester has granted the audience. Its `sub` is opaque. */
  private async issue(machine: Machine, audience: string): Promise<{ token: string }> {
    const { requester, terms } = machine;
    const subject = tokenSubject(this.account.did, requester, terms.vm.value.role);
    if (audience !== machine.eventsAudience) {
      assert.match(audience, /^api:\/\/[^?]+\?actx=.+$/);
      const grant = await this.account.find<Grant>(requester, NSID.grant, `node.${parseUri(terms.accept.uri).rkey}`);
      const isGranted = Object.values(grant?.value.roles ?? {}).some(({ definition: { iss, aud, sub } }) => {
        return aud === audience && sub === subject && (iss ?? this.issuer) === this.issuer;
      });
      assert(isGranted, `the requester has not granted ${audience}`);
    }
    const token = new SignJWT({ iss: this.issuer, aud: audience, sub: randomUUID(), wid_sub: subject });
    token.setProtectedHeader({ alg: "ES256", kid: "1" }).setIssuedAt().setExpirationTime("5m");
    return { token: await token.sign(this.keys.privateKey) };
  }
}

export class Machine implements Channel {
  readonly secret = randomUUID();
  readonly eventsAudience = `api://guest-kcp?actx=${randomUUID()}`;
  readonly requester: string;
  readonly received: Fields[] = [];
  endReason?: string;
  private sandbox?: Sandbox;
  private readonly reportedStems = new Set<string>();
  private readonly controlPlane: ControlPlane;
  readonly terms: Terms;

  constructor(controlPlane: ControlPlane, terms: Terms) {
    this.controlPlane = controlPlane;
    this.terms = terms;
    this.requester = parseUri(terms.accept.uri).repo;
  }

  /** Returns the requester's user data with the bidder's additions, which include no transport. */
  userData(): string {
    const { vm, accept, config: identity } = this.terms;
    const config = CloudConfig.parse(vm.value.user_data);
    const bidder = `http://${this.controlPlane.hostAddress}:${this.controlPlane.port}`;
    const references = { accept: link(accept), rfp: accept.value.rfp, bid: accept.value.bid };
    const contract = { $type: NSID.accept, ...references, bid_config: identity, vm };
    config.addFile(ACCEPT_PATH, JSON.stringify({ ...contract, guest_onnetwork_url: `${bidder}/v1/events` }), "0600");
    supportServices(config, this.controlPlane.program);
    const audience = this.eventsAudience;
    if (this.hasAgent()) {
      const settings = { base: bidder, audience, acceptPath: ACCEPT_PATH };
      config.addFile(`${AGENT_CONFIG_DIRECTORY}/bidder.json`, JSON.stringify(settings));
    }
    if (!vm.value.user_data.includes(REPORTER_UNIT)) {
      const timeout_seconds = String(this.controlPlane.reporterTimeoutSeconds);
      const settings = { bidder, audience, accept_path: ACCEPT_PATH, record_type: NSID.onNetwork, timeout_seconds };
      const reporter = oneshot(config.addScript("send-onnetwork.sh", settings));
      // The unit starts the requester's transport, ahead of the requester's own commands.
      config.prepend(config.addUnit(REPORTER_UNIT, reporter, ["iroh.service", "guest-login.service"]));
    }
    const login = config.addScript("guest-login.sh", { bidder, secret: this.secret });
    config.prepend("systemctl daemon-reload", config.addUnit("guest-login.service", oneshot(login)));
    return config.render();
  }

  /** Runs the VM in a sandbox, and returns its root directory. Its `dumbpipe` only prints tickets. */
  boot(parent: string, ticket: string): string {
    const dumbpipe = guestScript("dumbpipe.sh", { ticket });
    const scripts = { "/usr/local/bin/dumbpipe": dumbpipe, "/usr/local/bin/dumbpipe.version": "0.39.0\n" };
    const programs = tunnelPrograms(this.terms.vm.value.user_data, this.controlPlane.opentunnelProgram);
    this.sandbox = new Sandbox(parent, this.userData(), { scripts, programs });
    if (this.hasAgent()) runAgent(this.sandbox, this).catch(reportFault);
    runServices(this.sandbox, this).catch(reportFault);
    return this.sandbox.root;
  }

  async reportHostKey(line: string): Promise<void> {
    const [type, publicKey] = line.split(" ");
    const fingerprint = `SHA256:${sha256(Buffer.from(publicKey, "base64")).toString("base64").replace("=", "")}`;
    const fields = { keys: [{ type, publicKey, fingerprint }], observedAt: new Date().toISOString() };
    await this.report("hostKeys", NSID.hostKeys, fields);
  }

  /** Publishes a record for the guest. */
  async publish(record: Fields): Promise<void> {
    const { $type, tag = "", kind = "" } = record as Record<string, string>;
    if ($type === NSID.onNetwork) return this.report(tag ? `onNetwork:${tag}` : "onNetwork", $type, record);
    assert(GUEST_EVENTS.includes($type), `a guest cannot publish ${$type}`);
    const topic = `guest:${$type}:${tag}:${kind}`;
    const index = [...this.reportedStems].filter((stem) => stem.startsWith(`${topic}:`)).length;
    await this.report(`${topic}:${index}`, $type, record);
  }

  async terminate(reason: string, request?: Ref): Promise<void> {
    this.endReason = reason;
    this.sandbox?.stop();
    const fields = { reason, observedAt: new Date().toISOString(), ...(request && { request: link(request) }) };
    await this.report("terminated", NSID.terminated, fields);
  }

  private hasAgent(): boolean {
    const config = CloudConfig.parse(this.terms.vm.value.user_data);
    return hasServices(config) || config.file(`${AGENT_CONFIG_DIRECTORY}/secrets.json`) !== undefined;
  }

  /** Publishes an event, unless one with this stem exists. */
  private async report(stem: string, type: string, fields: Fields): Promise<void> {
    if (this.reportedStems.has(stem)) return;
    this.reportedStems.add(stem);
    const { accept, receipt } = this.terms;
    const { event } = await this.controlPlane.account.writeEvent(receipt, type, bidderEventKeys(stem, receipt), fields);
    await this.controlPlane.notify(accept.value.submitEvent, this.requester, NSID.submitEvent, event);
  }
}

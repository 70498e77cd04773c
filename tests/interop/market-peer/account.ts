// The peer's account: it writes and signs its records, reads and verifies the other party's, and authenticates calls.

import assert from "node:assert/strict";
import { createAttestationCid } from "@atiproto/atproto-attestation";
import { Secp256k1Keypair, verifySignature } from "@atproto/crypto";
import { type Event, NSID, type Ref, type Stored, bindingKey, link, parseUri } from "./protocol.ts";
import { type Fields, HttpError, fetchJson } from "./support.ts";

const SERVICE_IDS = ["pdr_temp_market", "pdr_temp_compute_event"];

export interface Login {
  plcUrl: string;
  pdsUrl: string;
  handle: string;
  password: string;
}

interface DidDocument {
  alsoKnownAs?: string[];
  verificationMethod: { id: string; publicKeyMultibase: string }[];
  service: { id: string; serviceEndpoint: string }[];
}

interface Signature extends Fields {
  key: string;
  cid: string;
  issuer?: string;
  signature: { $bytes: string };
}

const xrpcUrl = (base: string, method: string, parameters: Record<string, string> = {}) =>
  `${new URL(`/xrpc/${method}`, base).href}?${new URLSearchParams(parameters).toString()}`.replace(/\?$/, "");

export class Account {
  readonly did: string;
  private readonly login: Login;
  private readonly accessToken: string;
  private readonly key: Secp256k1Keypair;

  private constructor(did: string, login: Login, accessToken: string, key: Secp256k1Keypair) {
    this.did = did;
    this.login = login;
    this.accessToken = accessToken;
    this.key = key;
  }

  /** Signs in, and publishes a new signing key for one role. */
  static async open(login: Login, service: "bidder_attestation" | "market_requester"): Promise<Account> {
    const url = xrpcUrl(login.pdsUrl, "com.atproto.server.createSession");
    const credentials = { identifier: login.handle, password: login.password };
    const { did, accessJwt } = await fetchJson<{ did: string; accessJwt: string }>(url, credentials);
    const key = await Secp256k1Keypair.create();
    const account = new Account(did, login, accessJwt, key);
    await account.write(NSID.keyBinding, bindingKey(did, key.did()), { keyId: key.did(), challenge: did, service });
    return account;
  }

  /** Publishes an unsigned record. Without a key, the PDS chooses one. */
  async write<T extends Fields>(collection: string, rkey: string | undefined, fields: T): Promise<Stored<T>> {
    const value = { $type: collection, createdAt: new Date().toISOString(), ...fields };
    const url = xrpcUrl(this.login.pdsUrl, `com.atproto.repo.${rkey ? "putRecord" : "createRecord"}`);
    const input = { repo: this.did, collection, rkey, record: value };
    const { uri, cid } = await fetchJson<Ref>(url, input, this.accessToken);
    return { uri, cid, value };
  }

  async writeSigned<T extends Fields>(collection: string, rkey: string | undefined, fields: T): Promise<Stored<T>> {
    const record = { $type: collection, createdAt: new Date().toISOString(), ...fields };
    const entry = { $type: "network.attested.signature", key: this.key.did(), issuer: this.did };
    const cid = createAttestationCid(record, entry, this.did);
    const $bytes = Buffer.from(await this.key.sign(cid.bytes)).toString("base64").replace(/=+$/, "");
    const signatures = [{ ...entry, cid: cid.toString(), signature: { $bytes } }];
    return this.write(collection, rkey, { ...record, signatures });
  }

  /** Publishes a payload and its envelope, and returns both. */
  async writeEvent(receipt: Ref, collection: string, [payloadKey, eventKey]: string[], fields: Fields) {
    const payload = await this.writeSigned(collection, payloadKey, fields);
    const event = await this.writeSigned(NSID.event, eventKey, { receipt: link(receipt), payload: link(payload) });
    return { payload, event };
  }

  async delete({ uri }: Ref): Promise<void> {
    await fetchJson(xrpcUrl(this.login.pdsUrl, "com.atproto.repo.deleteRecord"), parseUri(uri), this.accessToken);
  }

  /** Reads a record from its author's PDS. */
  async find<T>(repo: string, collection: string, rkey: string): Promise<Stored<T> | undefined> {
    const url = xrpcUrl(await this.pdsOf(repo), "com.atproto.repo.getRecord", { repo, collection, rkey });
    return fetchJson<Stored<T>>(url).catch((error: unknown) => {
      if (error instanceof HttpError && error.code === "RecordNotFound") return undefined;
      throw error;
    });
  }

  /** Reads a record that must exist with this content. */
  async resolve<T>({ uri, cid }: Ref): Promise<Stored<T>> {
    const { repo, collection, rkey } = parseUri(uri);
    const record = await this.find<T>(repo, collection, rkey);
    assert(record, `${uri} does not exist`);
    assert.equal(record.cid, cid, `${uri} has changed`);
    assert.equal(record.value.$type, collection);
    assert(Date.parse(record.value.createdAt as string), `${uri} has no createdAt`);
    return record;
  }

  async resolveSigned<T>(ref: Ref): Promise<Stored<T>> {
    return this.verify(await this.resolve<T>(ref));
  }

  /** Requires a valid signature by a key that belongs to the record's repository. */
  async verify<T>(record: Stored<T>): Promise<Stored<T>> {
    const { repo } = parseUri(record.uri);
    for (const entry of (record.value.signatures ?? []) as Signature[]) {
      const cid = createAttestationCid(record.value, entry, repo);
      const signature = Buffer.from(entry.signature.$bytes, "base64");
      const isValid = entry.cid === cid.toString() && (await verifySignature(entry.key, cid.bytes, signature));
      if (isValid && (await this.isBound(entry, repo))) return record;
    }
    throw new Error(`${record.uri} has no valid signature by a bound key`);
  }

  /** Calls the other party with a service token. */
  async call<T>(url: string, recipient: string, method: string, input: Fields): Promise<T> {
    const aud = `${recipient}#${SERVICE_IDS[method === NSID.submitEvent ? 1 : 0]}`;
    const tokenUrl = xrpcUrl(this.login.pdsUrl, "com.atproto.server.getServiceAuth", { aud, lxm: method });
    const { token } = await fetchJson<{ token: string }>(tokenUrl, undefined, this.accessToken);
    return fetchJson<T>(xrpcUrl(url, method), input, token);
  }

  /** Passes a copy of a bid or an event to the other party. */
  async submit(url: string, recipient: string, method: string, { uri, cid, value }: Stored): Promise<void> {
    await this.call(url, recipient, method, { uri, cid, record: value });
  }

  /** Requires that a service token is for this account and method, and from the author of the record at `uri`. */
  async authenticate(token: string, method: string, uri: string): Promise<void> {
    const [header, payload, signature] = token.split(".");
    const claims = JSON.parse(Buffer.from(payload, "base64url").toString()) as Fields;
    const author = parseUri(uri).repo;
    const audiences = [this.did, ...SERVICE_IDS.map((id) => `${this.did}#${id}`)];
    assert(audiences.includes(claims.aud as string), `the token is for ${String(claims.aud)}`);
    assert.deepEqual([claims.iss, claims.lxm], [author, method]);
    assert(Number(claims.exp) + 5 > Date.now() / 1000, "the token has expired");
    const key = (await this.document(author)).verificationMethod.find(({ id }) => id.endsWith("#atproto"));
    const signed = Buffer.from(`${header}.${payload}`);
    assert(await verifySignature(`did:key:${key?.publicKeyMultibase}`, signed, Buffer.from(signature, "base64url")));
  }

  /** Authenticates a `submitEvent` call, and returns the copy of the event in it. */
  async receiveEvent(token: string, { uri, cid, record }: Fields): Promise<Stored<Event>> {
    const event = { uri, cid, value: record } as Stored<Event>;
    await this.authenticate(token, NSID.submitEvent, event.uri);
    assert.equal(parseUri(event.value.payload.uri).repo, parseUri(event.uri).repo, "the payload has another author");
    return this.verify(event);
  }

  private async isBound({ key, issuer }: Signature, repo: string): Promise<boolean> {
    const { verificationMethod } = await this.document(issuer ?? repo);
    if (verificationMethod.some((method) => key === `did:key:${method.publicKeyMultibase}`)) return true;
    const binding = (await this.find(repo, NSID.keyBinding, bindingKey(repo, key)))?.value;
    const isForMarket = ["bidder_attestation", "market_requester"].includes(binding?.service as string);
    return isForMarket && binding?.keyId === key && binding.challenge === repo;
  }

  document(did: string): Promise<DidDocument> {
    return fetchJson(new URL(`/${did}`, this.login.plcUrl).href);
  }

  private async pdsOf(did: string): Promise<string> {
    const pds = (await this.document(did)).service.find(({ id }) => id.endsWith("#atproto_pds"));
    assert(pds, `${did} has no PDS`);
    return pds.serviceEndpoint;
  }
}

/** Returns the hash with which a receipt is bound to the content of an accept. */
export function receiptBinding(receipt: Fields, accept: Stored): string {
  const metadata = { ...receipt };
  delete metadata.signatures;
  return createAttestationCid(accept.value, metadata, parseUri(accept.uri).repo).toString();
}

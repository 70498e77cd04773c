// The names, record keys and record shapes of the market protocol.

import { bytesToMultibase } from "@atproto/crypto";
import { type Fields, hexHash, sha256 } from "./support.ts";

const PREFIX = "com.publicdomainrelay.temp.";

export const NSID = {
  vm: `${PREFIX}compute.vm`,
  identity: `${PREFIX}compute.config.wif.simple`,
  offering: `${PREFIX}market.offering`,
  heartbeat: `${PREFIX}market.heartbeat`,
  rfp: `${PREFIX}market.rfp`,
  bid: `${PREFIX}market.bid`,
  freeBid: `${PREFIX}market.bids.free`,
  accept: `${PREFIX}market.accept`,
  receipt: `${PREFIX}market.receipt`,
  event: `${PREFIX}market.event`,
  keyBinding: `${PREFIX}badgeBlueKeys`,
  policy: "computer.socialweb.temp.policy.ghalite",
  grant: "com.fedproxy.rbac",
  endorsement: "link.ident.endorsement",
  association: `${PREFIX}market.association`,
  associationRequest: `${PREFIX}market.associationRequest`,
  agentStart: `${PREFIX}compute.events.guest.agentStart`,
  requesterDid: `${PREFIX}compute.events.guest.requesterDid`,
  r2Start: `${PREFIX}compute.events.guest.r2Start`,
  r2Release: `${PREFIX}compute.events.guest.r2Release`,
  r2Released: `${PREFIX}compute.events.guest.r2Released`,
  onNetwork: `${PREFIX}compute.events.vm.onNetwork`,
  hostKeys: `${PREFIX}compute.events.vm.hostKeys`,
  terminated: `${PREFIX}compute.events.vm.terminated`,
  delete: `${PREFIX}compute.events.vm.delete`,
  publicKey: `${PREFIX}compute.events.guest.publicKey`,
  secrets: `${PREFIX}compute.events.guest.secrets`,
  secretsUpdated: `${PREFIX}compute.events.guest.secretsUpdated`,
  secretsRequested: `${PREFIX}compute.events.guest.secretsRequested`,
  secretsApplied: `${PREFIX}compute.events.guest.secretsApplied`,
  submitRfp: `${PREFIX}market.submitRfp`,
  submitBid: `${PREFIX}market.submitBid`,
  submitAccept: `${PREFIX}market.submitAccept`,
  submitEvent: `${PREFIX}market.submitEvent`,
  getSecrets: `${PREFIX}compute.secrets.getSecrets`,
};

export interface Ref {
  uri: string;
  cid: string;
}

export interface Stored<T = unknown> extends Ref {
  value: T & Fields;
}

export interface Vm {
  role: string;
  user_data: string;
  mem?: string;
  expiresAt?: string;
}

export interface Event {
  receipt: Ref;
  payload: Ref;
}

export interface SecretFile {
  path: string;
  value: string;
  mode?: string;
}

export interface Grant {
  roles: Record<string, { role_name: string; definition: { iss?: string; aud: string; sub: string; policies: [] } }>;
}

export function parseUri(uri: string) {
  const [repo, collection, rkey] = uri.replace("at://", "").split("/");
  return { repo, collection, rkey };
}

/** Returns the reference to a record, as it appears in another record. */
export const link = ({ uri, cid }: Ref) => ({ $type: "com.atproto.repo.strongRef", uri, cid });

const lastSegment = (did: string) => did.split(":").at(-1) ?? "";

/** Returns the subject of a VM's workload tokens. A requester computes it, and ignores the template in the bid. */
export const tokenSubject = (bidder: string, requester: string, role: string) =>
  `actx:${lastSegment(bidder)}:plc:${lastSegment(requester)}:role:${role}`;

export const bidKey = (bidder: string, rfp: Ref) => `bid-${hexHash(`${bidder}\0${rfp.uri}#${rfp.cid}`, 20)}`;

export const receiptKey = (accept: Ref) => `receipt-${hexHash(`${accept.uri}\n${accept.cid}`, 32)}`;

export const bindingKey = (did: string, key: string) =>
  bytesToMultibase(sha256(`${did}:${key}`).subarray(0, 24), "base58btc").slice(1, 33);

/** Returns the key of a requester's record. */
export const requesterKey = (...parts: string[]) =>
  [...sha256(parts.join("\0")).subarray(0, 13)].map((byte) => "234567abcdefghijklmnopqrstuvwxyz"[byte % 32]).join("");

/** Returns the keys of the payload and the envelope of a bidder's event. */
export function bidderEventKeys(stem: string, receipt: Ref): [string, string] {
  const prefix = stem === "terminated" ? "termination" : stem.split(":")[0].toLowerCase();
  const name = `${stem}:${receipt.uri}`;
  return [`${prefix}-payload-${hexHash(name, 32)}`, `${prefix}-event-${hexHash(`event:${name}`, 32)}`];
}

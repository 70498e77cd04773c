// The requester's cluster, as far as a joining node sees it: a vault with a JWT login, and an API server.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type JSONWebKeySet, createLocalJWKSet, jwtVerify } from "jose";
import type { SecretFile } from "./protocol.ts";
import { type Routes, fetchJson, hexHash } from "./support.ts";

const CLUSTER = "peer";
const KV_MOUNT = "socialweb-nodes";

/** The claims that a VM's workload token must have. */
export interface Identity {
  issuer: string;
  subject: string;
}

/** Verifies a workload token with the keys at `keysUrl`. The subject is only ever read from `wid_sub`. */
export async function verifyToken(token: string, keysUrl: string, { issuer, subject }: Identity, audience: string) {
  const keys = createLocalJWKSet(await fetchJson<JSONWebKeySet>(keysUrl));
  const { payload } = await jwtVerify(token, keys, { issuer, audience, requiredClaims: ["exp", "sub"] });
  assert.equal(payload.wid_sub, subject);
}

export const nodeAudience = (node: string) => `api://socialweb-node?actx=${CLUSTER}/${node}`;

const jwtMount = ({ issuer }: Identity) => `jwt-${hexHash(issuer, 12)}`;

export class Cluster {
  /** The iroh ticket that leads to `routes`. */
  ticket = "";
  readonly joined = new Set<string>();
  private readonly nodes = new Map<string, { identity: Identity; session: string; joinToken: string }>();

  readonly routes: Routes = {
    "/v1/auth/": async ({ rest, body }) => {
      const name = body.role as string;
      const { identity, session } = this.node(name);
      assert.equal(rest, `${jwtMount(identity)}/login`);
      const discoveryUrl = `${identity.issuer}/.well-known/openid-configuration`;
      const provider = await fetchJson<{ issuer: string; jwks_uri: string }>(discoveryUrl);
      assert.equal(provider.issuer, identity.issuer);
      await verifyToken(body.jwt as string, provider.jwks_uri, identity, nodeAudience(name));
      return { auth: { client_token: session } };
    },
    [`/v1/${KV_MOUNT}/data/`]: ({ rest, bearer }) => {
      assert.equal(bearer, this.node(rest).session);
      return { data: { data: { token: this.node(rest).joinToken, apiserverTicket: this.ticket } } };
    },
    "/join/": ({ rest, bearer }) => {
      assert.equal(bearer, this.node(rest).joinToken);
      this.joined.add(rest);
    },
  };

  /** Lets a VM log in as a node, and returns the secrets that it needs for that. */
  admit(node: string, identity: Identity): SecretFile[] {
    this.nodes.set(node, { identity, session: randomUUID(), joinToken: randomUUID() });
    const login = { jwtMount: jwtMount(identity), role: node, audience: nodeAudience(node) };
    const claim = { node, cluster: CLUSTER, ...login, kvMount: KV_MOUNT, kvPath: node };
    return [
      { path: "/etc/socialweb/node/claim.json", value: JSON.stringify(claim) },
      { path: "/etc/socialweb/node/vault-ticket", value: this.ticket },
    ];
  }

  private node(name: string) {
    return this.nodes.get(name) ?? assert.fail(`the cluster expects no node ${name}`);
  }
}

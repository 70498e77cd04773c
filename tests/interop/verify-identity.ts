// Runs the reference PLC library against the local directory, and the reference OAuth client against the local PDS.

import assert from "node:assert/strict";
import { P256Keypair, Secp256k1Keypair } from "@atproto/crypto";
import { NodeOAuthClient, atprotoLoopbackClientMetadata, requestLocalLock } from "@atproto/oauth-client-node";
import { Client, updateHandleOp, validateOperationLog } from "@did-plc/lib";
import { readInput } from "./input.ts";

const input = readInput<{ plcUrl: string; pdsUrl: string; did: string; handle: string; password: string }>();
assert(input.plcUrl && input.pdsUrl, "without these URLs the libraries would contact public servers");

async function verifyDirectory(): Promise<void> {
  const plc = new Client(input.plcUrl);
  const validated = await validateOperationLog(input.did, await plc.getOperationLog(input.did));
  assert.deepEqual(validated, await plc.getDocumentData(input.did));

  const [recovery, signer] = [await P256Keypair.create(), await Secp256k1Keypair.create()];
  const keys = { signer, signingKey: signer.did(), rotationKeys: [recovery.did(), signer.did()] };
  const did = await plc.createDid({ ...keys, handle: "created.test", pds: input.pdsUrl });
  const genesis = await plc.getLastOp(did);
  assert(genesis.type === "plc_operation");
  await plc.updateHandle(did, signer, "updated.test");
  await plc.tombstone(did, signer);
  await assert.rejects(plc.getDocument(did), { status: 410 });
  await plc.sendOperation(did, await updateHandleOp(genesis, recovery, "recovered.test"));
  assert.deepEqual((await plc.getDocument(did)).alsoKnownAs, ["at://recovered.test"]);
  const nullified = (await plc.getAuditableLog(did)).map((entry) => entry.nullified);
  assert.deepEqual(nullified, [false, true, true, false]);
}

function memoryStore<T>() {
  const values = new Map<string, T>();
  return {
    get: (key: string) => values.get(key),
    set: (key: string, value: T) => void values.set(key, value),
    del: (key: string) => void values.delete(key),
  };
}

async function verifyOAuth(): Promise<void> {
  const client = new NodeOAuthClient({
    clientMetadata: atprotoLoopbackClientMetadata("http://localhost"),
    allowHttp: true,
    plcDirectoryUrl: input.plcUrl,
    handleResolver: input.pdsUrl,
    stateStore: memoryStore(),
    sessionStore: memoryStore(),
    requestLock: requestLocalLock,
  });
  const body = new URLSearchParams({ username: input.handle, password: input.password, decision: "approve" });
  const approval = await fetch(await client.authorize(input.handle), { method: "POST", body, redirect: "manual" });
  const { session } = await client.callback(new URL(approval.headers.get("location") ?? "").searchParams);
  const forceRefresh = true;
  await session.getTokenInfo(forceRefresh);
  const response = await session.fetchHandler("/xrpc/com.atproto.server.getSession");
  assert.deepEqual(await response.json(), { did: input.did, handle: input.handle, active: true });
  await session.signOut();
}

await verifyDirectory();
await verifyOAuth();
console.log(`verified ${input.did}`);

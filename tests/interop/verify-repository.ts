// Writes to the local PDS with @atproto/api, which validates each response against its lexicon.
// Then @atproto/repo verifies the repository, and @atproto/sync the event streams of the PDS and the relay.

import assert from "node:assert/strict";
import { AtpAgent } from "@atproto/api";
import { IdResolver } from "@atproto/identity";
import { verifyProofs, verifyRepoCar } from "@atproto/repo";
import { type Event, Firehose, MemoryRunner } from "@atproto/sync";
import { readInput } from "./input.ts";

const { plcUrl, pdsUrl, relayUrl } = readInput<{ plcUrl: string; pdsUrl: string; relayUrl: string }>();
assert(plcUrl && pdsUrl && relayUrl, "without these URLs the libraries would contact public servers");

const collection = "com.example.note";
const agent = new AtpAgent({ service: pdsUrl });
const { repo, sync } = agent.com.atproto;
const { did } = (await agent.createAccount({ handle: "writer.test", password: "a password for tests" })).data;
// The default fetch refuses loopback addresses.
const idResolver = new IdResolver({ plcUrl, timeout: 60_000, fetch });

/** Record CIDs by record key. */
const expected = new Map<string, string>();

async function writeRecords(): Promise<void> {
  const $type = "com.atproto.repo.applyWrites#create" as const;
  const writes = Array.from({ length: 60 }, (_, n) => ({ $type, collection, rkey: `key${n}`, value: { n } }));
  const { results } = (await repo.applyWrites({ repo: did, writes })).data;
  results?.forEach((result, n) => expected.set(`key${n}`, (result as { cid: string }).cid));
  for (let n = 0; n < writes.length; n += 4) {
    await repo.deleteRecord({ repo: did, collection, rkey: `key${n}` });
    expected.delete(`key${n}`);
  }
  const { blob } = (await agent.uploadBlob(Buffer.from("text"), { encoding: "text/plain" })).data;
  const record = { text: "größer 🌍", bytes: new Uint8Array([0, 255]), list: [null, -1], blob };
  for (const rkey of ["key1", "last"]) {
    const swapRecord = expected.get(rkey) ?? null;
    expected.set(rkey, (await repo.putRecord({ repo: did, collection, rkey, record, swapRecord })).data.cid);
  }
}

async function verifyRepository(): Promise<void> {
  const key = await idResolver.did.resolveAtprotoKey(did);
  const { creates, commit } = await verifyRepoCar((await sync.getRepo({ did })).data, did, key);
  assert.deepEqual(new Map(creates.map(({ rkey, cid }) => [rkey, String(cid)])), expected);
  assert.equal((await sync.getLatestCommit({ did })).data.cid, String(commit.cid));
  for (const claim of [creates[0], { collection, rkey: "key0", cid: null }]) {
    const proof = await sync.getRecord({ did, collection, rkey: claim.rkey });
    assert.deepEqual((await verifyProofs(proof.data, [claim], did, key)).verified, [claim]);
  }
  assert.deepEqual((await repo.describeRepo({ repo: did })).data.collections, [collection]);
  assert.equal((await repo.listRecords({ repo: did, collection })).data.records.length, expected.size);
  assert.equal((await sync.listRepos()).data.repos[0].rev, commit.rev);
  assert.equal((await sync.getRepoStatus({ did })).data.active, true);
}

/** Rebuilds the records from an event stream. The library checks each commit's signature and proofs. */
function replay(url: string): Promise<Map<string, string>> {
  const records = new Map<string, string>();
  return new Promise((resolve, reject) => {
    const firehose = new Firehose({
      service: url.replace("http", "ws"),
      idResolver,
      // Verifying handles would query the public DNS.
      unauthenticatedHandles: true,
      runner: new MemoryRunner({ startCursor: 0 }),
      onError: reject,
      handleEvent(event: Event) {
        if (event.event === "delete") records.delete(event.rkey);
        if (event.event === "create" || event.event === "update") records.set(event.rkey, String(event.cid));
        if (records.has("last")) resolve(records);
      },
    });
    void firehose.start();
  });
}

await writeRecords();
await verifyRepository();
assert.deepEqual(await replay(pdsUrl), expected);
assert.deepEqual(await replay(relayUrl), expected);
console.log(`verified ${expected.size} records`);
process.exit(0);

// Writes Infra and EphemeralInfra records with the official client, as any AT Protocol application would.
//
// It also validates the records that the gateway has written, including the index, against lexicons/.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { AtpAgent } from "@atproto/api";
import { Lexicons, parseLexiconDoc } from "@atproto/lexicon";
import { readInput } from "./input.ts";

interface Input {
  pdsUrl: string;
  handle: string;
  password: string;
  /** Each write adds its fields to the existing record, if there is one. */
  writes: { collection: string; rkey: string; fields: Record<string, unknown> }[];
}

const { pdsUrl, handle, password, writes } = readInput<Input>();
const documents = ["infra", "ephemeralInfra"].map((name) => {
  const path = join(import.meta.dirname, `../../lexicons/computer/socialweb/${name}.json`);
  return parseLexiconDoc(JSON.parse(readFileSync(path, "utf8")));
});
const lexicons = new Lexicons(documents);
const agent = new AtpAgent({ service: pdsUrl });
await agent.login({ identifier: handle, password });
const repo = agent.assertDid;

const existing = new Map<string, object>();
for (const { id: collection } of documents) {
  const { data } = await agent.com.atproto.repo.listRecords({ repo, collection });
  for (const { uri, value } of data.records) {
    lexicons.assertValidRecord(collection, value);
    existing.set(uri, value);
  }
}
for (const { collection, rkey, fields } of writes) {
  const previous = existing.get(`at://${repo}/${collection}/${rkey}`);
  const record = { $type: collection, createdAt: new Date().toISOString(), ...previous, ...fields };
  lexicons.assertValidRecord(collection, record);
  await agent.com.atproto.repo.putRecord({ repo, collection, rkey, record });
}
console.log(`validated ${existing.size} records`);

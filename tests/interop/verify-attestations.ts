// Verifies the signed records of one VM rental with an independent implementation of record attestations.
//
// A signature covers a record and the account (repository) that published it. The host's receipt also contains a
// content hash (CID) that binds it to the renter's accept record.

import assert from "node:assert/strict";
import { type RecordMap, createAttestationCid, verify } from "@atiproto/atproto-attestation";
import { jsonToLex } from "@atproto/lexicon";
import { readInput } from "./input.ts";

interface Published {
  /** `at://REPOSITORY/TYPE/KEY` */
  uri: string;
  value: RecordMap;
}

const { accept, receipt, others } = readInput<{ accept: Published; receipt: Published; others: Published[] }>();
const repositoryOf = ({ uri }: Published) => uri.split("/")[2];

const records = [accept, receipt, ...others];
for (const published of records) {
  const [record, repository] = [jsonToLex(published.value) as RecordMap, repositoryOf(published)];
  const result = await verify({ record, repository });
  assert(result.valid && result.entries.length === 1, `${published.uri}: ${JSON.stringify(result)}`);
  assert(!(await verify({ record: { ...record, added: true }, repository })).valid, "a changed record verifies");
  assert(!(await verify({ record, repository: "did:web:other.test" })).valid, "another account's copy verifies");
}

const unsignedReceipt = { ...receipt.value };
delete unsignedReceipt.signatures;
assert.equal(receipt.value.cid, createAttestationCid(accept.value, unsignedReceipt, repositoryOf(accept)).toString());
console.log(`verified ${records.length} records`);

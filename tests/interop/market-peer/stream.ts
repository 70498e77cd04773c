// Follows a relay's firehose with the reference library, which verifies each commit's signature and proofs.

import assert from "node:assert/strict";
import { IdResolver } from "@atproto/identity";
import { type Event, Firehose, MemoryRunner } from "@atproto/sync";
import { NSID, type Ref } from "./protocol.ts";
import { reportFault } from "./support.ts";

const MESSAGES = [NSID.rfp, NSID.bid, NSID.accept, NSID.receipt, NSID.event];

export type Consumer = (collection: string, record: Ref) => void;

/** Passes each record of `types` that another account creates to `consumer`, from the start of the stream. */
export function follow(relayUrl: string, plcUrl: string, ownDid: string, consumer: Consumer, types = MESSAGES): void {
  assert(relayUrl && plcUrl, "without these URLs the libraries would contact public servers");
  const firehose = new Firehose({
    service: new URL(relayUrl).origin.replace("http", "ws"),
    // The default fetch refuses loopback addresses.
    idResolver: new IdResolver({ plcUrl, timeout: 60_000, fetch }),
    filterCollections: types,
    // Verifying the handle of an identity event would query the public DNS.
    excludeIdentity: true,
    runner: new MemoryRunner({ startCursor: 0 }),
    onError: reportFault,
    handleEvent(event: Event) {
      if (event.event !== "create" || event.did === ownDid) return;
      consumer(event.collection, { uri: event.uri.toString(), cid: String(event.cid) });
    },
  });
  void firehose.start();
}

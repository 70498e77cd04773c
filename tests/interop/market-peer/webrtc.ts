// The signalling records of a bidder's `webrtc` endpoint, for both of the peer's roles.

import assert from "node:assert/strict";
import { Decrypter, Encrypter, armor, generateX25519Identity, identityToRecipient } from "age-encryption";
import type { Account } from "./account.ts";
import { DataChannels } from "./data-channels.ts";
import { NSID, parseUri } from "./protocol.ts";
import { follow } from "./stream.ts";
import { type Fields, reportFault, until } from "./support.ts";

const LISTEN = "computer.socialweb.ingress.listen";
const OFFER = "computer.socialweb.ingress.offer";
const ANSWER = "computer.socialweb.ingress.answer";
const LISTEN_KEY = "market";
const OFFER_LIFETIME_MS = 120_000;
const TID_DIGITS = "234567abcdefghijklmnopqrstuvwxyz";

interface Sealed {
  ciphertext: string;
}

async function seal(recipient: string, content: Fields): Promise<Sealed & Fields> {
  const encrypter = new Encrypter();
  encrypter.addRecipient(recipient);
  return { ciphertext: armor.encode(await encrypter.encrypt(JSON.stringify(content))) };
}

async function unseal(identity: string, { ciphertext }: Sealed) {
  assert(ciphertext.length <= 16_384, "the ciphertext is too long");
  const decrypter = new Decrypter();
  decrypter.addIdentity(identity);
  return JSON.parse(await decrypter.decrypt(armor.decode(ciphertext), "text")) as { sdp: string; replyTo: string };
}

function newTid(): string {
  const digits = ((BigInt(Date.now()) * 1000n) << 10n).toString(32).padStart(13, "0");
  return [...digits].map((digit) => TID_DIGITS[parseInt(digit, 32)]).join("");
}

/** Connects to the `webrtc` endpoint in a bidder's offering, and returns a local URL that leads to it. */
export async function dialWebRtc(account: Account, bidder: string): Promise<string> {
  const { address } = await until("the bidder's WebRTC endpoint", async () => {
    const offering = await account.find<{ endpoints: Record<string, string>[] }>(bidder, NSID.offering, "self");
    return offering?.value.endpoints.find(({ kind }) => kind === "webrtc");
  });
  assert.match(address, /^[\w-]+$/);
  const { did, listen } = JSON.parse(Buffer.from(address, "base64url").toString()) as Record<string, string>;
  const keys = (await account.find<{ key: string; fingerprint: string }>(did, LISTEN, listen))?.value;
  assert(keys, "the endpoint has no listen record");

  return (await DataChannels.start()).dial(async (sdp) => {
    const identity = await generateX25519Identity();
    const tid = newTid();
    const sealed = await seal(keys.key, { sdp, replyTo: await identityToRecipient(identity) });
    const offer = await account.write(OFFER, `${did}.${tid}`, { ...sealed, subhandle: "peer.test", to: listen });
    const answer = await until("the answer", () => account.find<Sealed>(did, ANSWER, `${account.did}.${tid}`));
    await account.delete(offer);
    const description = (await unseal(identity, answer.value)).sdp;
    assert.deepEqual(description.match(/(?<=a=fingerprint:).*/g), [keys.fingerprint]);
    return description;
  });
}

/** Answers the offers in a relay's stream, and connects their channels to `port`. Returns the endpoint's address. */
export async function listenWebRtc(account: Account, relayUrl: string, plcUrl: string, port: number): Promise<string> {
  const channels = await DataChannels.start(port);
  const identity = await generateX25519Identity();
  const keys = { key: await identityToRecipient(identity), fingerprint: await channels.fingerprint() };
  await account.write(LISTEN, LISTEN_KEY, keys);

  const answer = async (uri: string) => {
    const { repo, rkey } = parseUri(uri);
    if (!rkey.startsWith(`${account.did}.`)) return;
    const tid = rkey.slice(account.did.length + 1);
    assert.match(tid, /^[2-7a-z]{13}$/);
    const offer = (await account.find<Sealed>(repo, OFFER, rkey))?.value;
    if (!offer || Date.parse(offer.createdAt as string) + OFFER_LIFETIME_MS < Date.now()) return;
    assert.equal(offer.to, LISTEN_KEY);
    const { sdp, replyTo } = await unseal(identity, offer);
    await account.write(ANSWER, `${repo}.${tid}`, await seal(replyTo, { sdp: await channels.answer(sdp) }));
  };
  follow(relayUrl, plcUrl, account.did, (_, { uri }) => void answer(uri).catch(reportFault), [OFFER]);
  return Buffer.from(JSON.stringify({ did: account.did, listen: LISTEN_KEY })).toString("base64url");
}

// The secrets feature of the agent that the peer's bidder adds to a VM. It works on the files of a sandbox.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Decrypter, armor, generateX25519Identity, identityToRecipient } from "age-encryption";
import { AGENT_CONFIG_DIRECTORY } from "./cloud-config.ts";
import { NSID, type SecretFile } from "./protocol.ts";
import type { Sandbox } from "./sandbox.ts";
import { type Fields, until } from "./support.ts";

const READY_PATH = "/run/socialweb-guest-agent/secrets.ready";
const REQUEST_PATH = "/run/socialweb-guest-agent/secrets.request";

/** The agent's connection to its bidder. */
export interface Channel {
  publish(record: Fields): Promise<void>;
  /** The payloads that the requester has sent. */
  received: Fields[];
}

/** Delivers the secrets and their changes. It knows only the fields `fallback` and `getSecrets` of `secrets.json`. */
export async function runAgent(guest: Sandbox, channel: Channel): Promise<void> {
  const config = JSON.parse(guest.read(`${AGENT_CONFIG_DIRECTORY}/secrets.json`) ?? "{}") as Fields;
  if (!config.fallback) return console.log("the guest agent has nothing to do, and exits");
  assert.equal(config.fallback, "sealed");
  const identity = await generateX25519Identity();
  const key = await identityToRecipient(identity);
  await channel.publish({ $type: NSID.publicKey, kind: "age-x25519", tag: "secrets", key });

  const script = () => guest.read(READY_PATH) ?? guest.read(REQUEST_PATH);
  const [via, count] = config.getSecrets ? (await until("the requester's script", script)).split(/\s+/) : [];
  if (via === "getSecrets") await channel.publish({ $type: NSID.secretsApplied, via, count: Number(count) });
  else if (guest.read(READY_PATH) === undefined) await requestSealed(guest, channel, identity);

  // The agent keeps its key, and does not report a further run of the script.
  for (let index = 0; ; index++) {
    while (!eventsOf(channel, NSID.secretsUpdated)[index]) await sleep(50);
    if (config.getSecrets) guest.write("/run/refetch", "", "0600");
    else await requestSealed(guest, channel, identity);
  }
}

const eventsOf = (channel: Channel, type: string) => channel.received.filter(({ $type }) => $type === type);

async function requestSealed(guest: Sandbox, channel: Channel, identity: string): Promise<void> {
  const index = eventsOf(channel, NSID.secrets).length;
  await channel.publish({ $type: NSID.secretsRequested });
  const sealed = await until("sealed secrets", () => eventsOf(channel, NSID.secrets).at(index));
  const decrypter = new Decrypter();
  decrypter.addIdentity(identity);
  const files = JSON.parse(await decrypter.decrypt(armor.decode(sealed.ciphertext as string), "text")) as SecretFile[];
  for (const { path, value, mode } of files) {
    assert.match(mode ?? "0600", /^0?[0246]00$/);
    guest.write(path, value, mode ?? "0600");
  }
  guest.write(READY_PATH, `sealed ${files.length}\n`, "0600");
  await channel.publish({ $type: NSID.secretsApplied, via: "sealed", count: files.length });
}

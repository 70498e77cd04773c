// Agents and nested requesters in a VM: the requester's user data, and the part of the bidder's guest agent.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { AGENT_CONFIG_DIRECTORY, type CloudConfig, guestScript } from "./cloud-config.ts";
import type { Channel } from "./guest-agent.ts";
import { NSID } from "./protocol.ts";
import type { Sandbox } from "./sandbox.ts";
import { until } from "./support.ts";

export const REQUEST_PATH = "/etc/socialweb-computer/association-request.json";
export const REFERENCE_PATH = "/etc/socialweb-computer/association-ref";
const AGENT_CONFIG = `${AGENT_CONFIG_DIRECTORY}/agent.json`;
const ASSOCIATION_CONFIG = `${AGENT_CONFIG_DIRECTORY}/association.json`;
const PROGRAM_REQUEST = "/etc/socialweb-computer/guest-tools/socialweb-computer";
const SHARED = "/run/socialweb-r2";
const REQUESTER_UNIT = "socialweb-r2.service";
const RELEASE_UNIT = "socialweb-r2-release.service";

export interface Services {
  agent?: boolean;
  nested?: boolean;
}

/** Adds the requester's units, none of which starts at boot. */
export function addServices(config: CloudConfig, { agent, nested }: Services): void {
  const wants = ["setup-guest-binaries.service"];
  if (agent) {
    const unit = "atirc-agent.service";
    config.addFile(AGENT_CONFIG, JSON.stringify({ unit }));
    config.addUnit(unit, ["ExecStart=/usr/local/bin/atirc"], wants);
  }
  if (nested) {
    const script = config.addScript("nested-unit.sh");
    config.addFile(ASSOCIATION_CONFIG, JSON.stringify({ refFile: REFERENCE_PATH }));
    config.addFile(PROGRAM_REQUEST, "");
    config.addUnit(REQUESTER_UNIT, [`ExecStart=${script} start`], wants);
    config.addUnit(RELEASE_UNIT, ["Type=oneshot", `ExecStart=${script} release`], wants);
  }
}

export const hasServices = (config: CloudConfig) =>
  [AGENT_CONFIG, ASSOCIATION_CONFIG].some((path) => config.file(path));

/** Adds the bidder's programs, and stand-ins for the users and sessions that a sandbox lacks. */
export function supportServices(config: CloudConfig, program: string): void {
  if (!hasServices(config)) return;
  config.prepend(config.addUnit("command-runner.service", [`ExecStart=${config.addScript("command-runner.sh")}`]));
  if (config.file(PROGRAM_REQUEST)) config.addFile("/usr/local/bin/socialweb-computer", program, "0755");
  config.addFile("/etc/passwd", "root:*:0:0::/root:/bin/sh\nr2:*:0:0::/root:/bin/sh\n");
  config.addFile("/usr/local/bin/setpriv", guestScript("setpriv.sh"), "0755");
  for (const name of ["groupadd", "loginctl"]) config.addFile(`/usr/local/bin/${name}`, "#!/bin/sh\n", "0755");
  config.addUnit("user@0.service", ["Type=oneshot", "ExecStart=true"]);
}

/** Returns whether the command has succeeded in the sandbox. */
async function systemctl(guest: Sandbox, words: string): Promise<boolean> {
  const path = `/run/commands/${randomUUID()}.sh`;
  guest.write(path, `systemctl ${words}`, "0600");
  return (await until(`systemctl ${words}`, () => guest.read(`${path}.status`) || undefined)) === "0\n";
}

/** Handles the requester's events and the nested requester's files until the VM ends. */
export async function runServices(guest: Sandbox, channel: Channel & { endReason?: string }): Promise<void> {
  const { unit } = JSON.parse(guest.read(AGENT_CONFIG) ?? "{}") as { unit?: string };
  const { refFile } = JSON.parse(guest.read(ASSOCIATION_CONFIG) ?? "{}") as { refFile?: string };
  if (!unit && !refFile) return;
  const copies = refFile ? [["association-request.json", REQUEST_PATH], ["association-ref", refFile]] : [];
  let hasReported = false;
  for (let handled = 0; !channel.endReason; await sleep(50)) {
    for (const [name, source] of copies) {
      const content = guest.read(source);
      if (content && content !== guest.read(`${SHARED}/${name}`)) guest.write(`${SHARED}/${name}`, content, "0640");
    }
    const did = guest.read(`${SHARED}/requester-did`)?.trim();
    if (did && !hasReported) {
      hasReported = true;
      await channel.publish({ $type: NSID.requesterDid, did });
    }
    if (handled === channel.received.length) continue;
    const { $type, name, agent, hold } = channel.received[handled++];
    if ($type === NSID.agentStart) {
      assert.match(unit ?? "", /^[a-z0-9-]+\.service$/);
      await systemctl(guest, `start --no-block ${unit}`);
    } else if ($type === NSID.r2Start) {
      const variables = `R2_NAME=${name as string}\nR2_AGENT=${agent ? 1 : 0}\nR2_HOLD=${hold ? 1 : 0}\n`;
      guest.write(`${SHARED}/r2-start.env`, variables, "0640");
      await systemctl(guest, `start --no-block ${REQUESTER_UNIT}`);
    } else if ($type === NSID.r2Release) {
      await systemctl(guest, `stop ${REQUESTER_UNIT}`);
      await channel.publish({ $type: NSID.r2Released, ok: await systemctl(guest, `start ${RELEASE_UNIT}`) });
    }
  }
}

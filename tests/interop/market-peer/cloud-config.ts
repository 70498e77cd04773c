// Builds and parses the user data of a VM.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { CORE_SCHEMA, binaryTag, dump, load, mergeTag } from "js-yaml";
import type { Fields } from "./support.ts";

export const AGENT_CONFIG_DIRECTORY = "/etc/socialweb-guest-agent";

export type Command = string | string[];

interface File {
  path: string;
  content?: string;
  permissions?: string;
  owner?: string;
}

interface Document extends Fields {
  write_files?: File[];
  bootcmd?: Command[];
  runcmd?: Command[];
}

export const quote = (word: string) => `'${word.replaceAll("'", `'\\''`)}'`;

/** Returns a script of the directory `guest`, with `settings` as shell variables after its first line. */
export function guestScript(name: string, settings: Record<string, string> = {}): string {
  const variables = Object.entries(settings).map(([key, value]) => `${key}=${quote(value)}\n`);
  const script = readFileSync(join(import.meta.dirname, "guest", name), "utf8");
  return script.replace("\n", () => `\n${variables.join("")}`);
}

export class CloudConfig {
  readonly document: Document;

  constructor(document: Document = {}) {
    this.document = document;
  }

  static parse(text: string): CloudConfig {
    const document = load(text, { schema: CORE_SCHEMA.withTags(mergeTag, binaryTag) });
    const isMapping = typeof document === "object" && document !== null && !Array.isArray(document);
    assert(text.startsWith("#cloud-config") && isMapping, "the user data is not a cloud-config mapping");
    return new CloudConfig(document as Document);
  }

  render(): string {
    return `#cloud-config\n${dump(this.document, { lineWidth: -1 })}`;
  }

  file(path: string): File | undefined {
    return this.document.write_files?.find((file) => file.path === path);
  }

  /** Adds a file, which replaces an earlier one with the same path. */
  addFile(path: string, content: string, permissions = "0644"): void {
    const others = (this.document.write_files ?? []).filter((file) => file.path !== path);
    this.document.write_files = [...others, { path, owner: "root:root", permissions, content }];
  }

  /** Installs a script of the directory `guest`, and returns its path. */
  addScript(name: string, settings: Record<string, string> = {}): string {
    const path = `/usr/local/bin/${name}`;
    this.addFile(path, guestScript(name, settings), "0700");
    return path;
  }

  /** Adds a unit that starts after `wants`, and returns the command that starts it. */
  addUnit(name: string, service: string[], wants: string[] = []): string {
    const units = ["network-online.target", ...wants].join(" ");
    const lines = ["[Unit]", `After=${units}`, `Wants=${units}`, "[Service]", "StandardOutput=journal+console"];
    this.addFile(`/etc/systemd/system/${name}`, [...lines, ...service, ""].join("\n"));
    return `systemctl start --no-block ${name}`;
  }

  prepend(...commands: Command[]): void {
    this.document.runcmd = [...commands, ...(this.document.runcmd ?? [])];
  }

  append(...commands: Command[]): void {
    this.document.runcmd = [...(this.document.runcmd ?? []), ...commands];
  }
}

export const oneshot = (program: string) => ["Type=oneshot", "RemainAfterExit=yes", `ExecStart=${program}`];

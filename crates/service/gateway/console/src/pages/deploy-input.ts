// Converts the text of the deploy form to the gateway's input. The gateway validates the values.

import type { DeployInput } from "../api/deploy";

export const EMPTY_FORM = {
  image: "",
  port: "",
  name: "",
  cluster: "",
  replicas: "",
  memory: "",
  cpu: "",
  healthPath: "",
  shortName: "",
  env: "",
  secrets: "",
  volumes: "",
  domains: "",
  command: "",
  unset: "",
  timeout: "",
};

export type DeployForm = typeof EMPTY_FORM;

/** An empty field is omitted, so that an update keeps its setting. */
function optional<T>(text: string, parse: (text: string) => T): T | undefined {
  return text.trim() === "" ? undefined : parse(text);
}

const trim = (text: string) => text.trim();
const lines = (text: string) => text.split("\n").filter((line) => line.trim() !== "");
const words = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** The error names the line by its number, because its text may be a secret. */
function parseVariables(label: string, text: string): Record<string, string> {
  const variables = new Map<string, string>();
  for (const [index, line] of text.split("\n").entries()) {
    if (line.trim() === "") continue;
    const separator = line.indexOf("=");
    const name = line.slice(0, Math.max(0, separator)).trim();
    if (!name) throw new Error(`Line ${index + 1} of ${label} must have the form NAME=value.`);
    if (variables.has(name)) throw new Error(`Line ${index + 1} of ${label} repeats a name. Remove one of the lines.`);
    variables.set(name, line.slice(separator + 1));
  }
  return Object.fromEntries(variables);
}

export function parseVolume(line: string): { path: string; sizeMiB?: number } {
  const [, path, size, unit] = /^([/][^:]*)(?::(\d+)([MG])i)?$/.exec(line.trim()) ?? [];
  if (!path) throw new Error(`The volume "${line}" must be an absolute path with an optional size, such as /data:2Gi.`);
  return { path, sizeMiB: size ? Number(size) * (unit === "G" ? 1024 : 1) : undefined };
}

export function toDeployInput(form: DeployForm): DeployInput {
  return {
    image: optional(form.image, trim),
    port: optional(form.port, Number),
    name: optional(form.name, trim),
    cluster: optional(form.cluster, trim),
    replicas: optional(form.replicas, Number),
    memoryMiB: optional(form.memory, Number),
    cpuMillis: optional(form.cpu, (text) => Math.round(Number(text) * 1000)),
    healthPath: optional(form.healthPath, trim),
    shortName: optional(form.shortName, trim),
    env: optional(form.env, (text) => parseVariables("Variables", text)),
    secrets: optional(form.secrets, (text) => parseVariables("Secret variables", text)),
    volumes: optional(form.volumes, (text) => lines(text).map(parseVolume)),
    domains: optional(form.domains, words),
    command: optional(form.command, lines),
    unset: optional(form.unset, words),
    timeoutSeconds: optional(form.timeout, Number),
  };
}

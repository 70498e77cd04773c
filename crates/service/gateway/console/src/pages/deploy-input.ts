// Converts the text of the deploy form to the gateway's input. The gateway validates the values.

import type { DeployInput } from "../api/deploy";
import { parseDotenv } from "./dotenv";

export const EMPTY_FORM = {
  image: "",
  port: "",
  hasUrl: "",
  urlAccess: "",
  access: "",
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

export function parseVolume(line: string): { path: string; sizeMiB?: number } {
  const [, path, size, unit] = /^([/][^:]*)(?::(\d+)([MG])i)?$/.exec(line.trim()) ?? [];
  if (!path) throw new Error(`The volume "${line}" must be an absolute path with an optional size, such as /data:2Gi.`);
  return { path, sizeMiB: size ? Number(size) * (unit === "G" ? 1024 : 1) : undefined };
}

export function toDeployInput(form: DeployForm): DeployInput {
  return {
    image: optional(form.image, trim),
    port: optional(form.port, Number),
    hasUrl: optional(form.hasUrl, (choice) => choice === "true"),
    urlAccess: optional(form.urlAccess, (choice) => (choice === "public" ? "public" : "private")),
    access: optional(form.access, (choice) => (choice === "public" ? "public" : "private")),
    name: optional(form.name, trim),
    cluster: optional(form.cluster, trim),
    replicas: optional(form.replicas, Number),
    memoryMiB: optional(form.memory, Number),
    cpuMillis: optional(form.cpu, (text) => Math.round(Number(text) * 1000)),
    healthPath: optional(form.healthPath, trim),
    shortName: optional(form.shortName, trim),
    env: optional(form.env, (text) => parseDotenv("Variables", text)),
    secrets: optional(form.secrets, (text) => parseDotenv("Secret variables", text)),
    volumes: optional(form.volumes, (text) => lines(text).map(parseVolume)),
    domains: optional(form.domains, words),
    command: optional(form.command, lines),
    unset: optional(form.unset, words),
    timeoutSeconds: optional(form.timeout, Number),
  };
}

// The gateway's methods for renting general-purpose VMs.

import { getJson, postJson } from "./http";

export const VM_METHODS = "/xrpc/computer.socialweb.vm.";

export interface VmRequest {
  name: string;
  cpus: number;
  memory: string;
  disk: string;
  expiresAt?: string;
  terminal: boolean;
  authorizedKeys: string[];
  tunnels: { tag: string; port: number }[];
}

export interface Vm {
  /** Unlike the name, the ID is never reused. */
  id: string;
  name: string;
  phase: "Requesting" | "Starting" | "Ready" | "Releasing" | "Ended";
  cpus: number;
  memoryMib: number;
  diskMib: number;
  createdAt: string;
  expiresAt?: string;
  terminal: boolean;
  steps: { step: string; time: string }[];
  bidder?: string;
  addresses: { address: string; kind?: string | null; tag?: string | null }[];
  hostKeys: { type: string; publicKey: string; fingerprint: string }[];
  end?: { outcome: string; expired: boolean; termination?: string; message: string };
}

export function isActive({ phase }: Vm): boolean {
  return phase !== "Releasing" && phase !== "Ended";
}

export const vms = {
  list: async (signal: AbortSignal) => (await getJson<{ vms: Vm[] }>(`${VM_METHODS}listVms`, signal)).vms,
  request: (request: VmRequest) => postJson(`${VM_METHODS}requestVm`, { request, secrets: [] }),
  release: ({ name, id }: Vm) => postJson(`${VM_METHODS}releaseVm`, { name, id }),
  renew: ({ name, id }: Vm, expiresAt?: string) => postJson(`${VM_METHODS}renewVm`, { name, id, expiresAt }),
};

// Runs a `ghalite` policy: a workflow whose steps are built-in actions. The peer has `tangled-vouch` and `open`.

import assert from "node:assert/strict";
import { CORE_SCHEMA, load, mergeTag } from "js-yaml";
import type { Account } from "./account.ts";
import { NSID, type Ref } from "./protocol.ts";
import type { Fields } from "./support.ts";

const AGENT_OF = "https://ident.link/agent-of/";
const VOUCH = "sh.tangled.graph.vouch";
const ENDORSEMENT = "link.ident.endorsement";
const ASSOCIATION = "com.publicdomainrelay.temp.market.association";

type Values = Record<string, string>;

interface Workflow {
  jobs: Record<string, { steps: { id: string; uses?: string; with?: Values }[]; outputs?: Values }>;
}

/** Replaces each `${{ a || 'b' }}` with its first operand that is not empty. */
function expand(templates: Values | undefined, variables: Values): Values {
  const operand = (text: string) => {
    assert.match(text, /^('[^']*'|(inputs|steps)\.[\w.-]+)$/, "the policy has an unsupported expression");
    return text.startsWith("'") ? text.slice(1, -1) : variables[text];
  };
  const evaluate = (_: string, expression: string) => expression.trim().split(/\s*\|\|\s*/).map(operand).find(Boolean) ?? "";
  const entries = Object.entries(templates ?? {});
  return Object.fromEntries(entries.map(([name, text]) => [name, text.replace(/\$\{\{(.*?)\}\}/g, evaluate)]));
}

/** Returns an account and those that it acts for. Each link needs the agent's claim and both records of the principal. */
async function withPrincipals(account: Account, did: string): Promise<Set<string>> {
  const chain = new Set([did]);
  for (const agent of chain) {
    const claims = (await account.document(agent)).alsoKnownAs?.filter((name) => name.startsWith(AGENT_OF)) ?? [];
    for (const principal of claims.map((claim) => claim.slice(AGENT_OF.length))) {
      const grant = await account.find<{ expiresAt?: string }>(principal, ASSOCIATION, agent);
      const hasExpired = Date.parse(grant?.value.expiresAt ?? "") <= Date.now();
      if (grant && !hasExpired && (await account.find(principal, ENDORSEMENT, agent))) chain.add(principal);
    }
  }
  return chain;
}

async function tangledVouch(account: Account, inputs: Values): Promise<Values> {
  const { "self-did": self, "counterparty-did": counterparty } = inputs;
  assert(self && counterparty, "the policy does not pass both DIDs to its action");
  const subjects = await withPrincipals(account, counterparty);
  for (const voucher of await withPrincipals(account, self)) {
    for (const subject of subjects) {
      const vouch = await account.find(voucher, VOUCH, subject);
      if (voucher === subject || (vouch && vouch.value.kind !== "denounce")) return { allow: "true" };
    }
  }
  return { allow: "false", violations: `${self} has not vouched for ${counterparty}` };
}

async function runAction(account: Account, uses: string, inputs: Values): Promise<Values> {
  if (uses === "tangy/policy-open@v1") return { allow: "true" };
  assert.match(uses, /^tangy\/policy-(bidder|requester)-tangled-vouch@v1$/, "the policy has an unsupported step");
  return tangledVouch(account, inputs);
}

/** Runs the policy records from this account's side. Returns the violations of the first one that denies. */
export async function findViolations(account: Account, policies: Ref[], perspective: string, counterparty: string) {
  for (const reference of policies) {
    const { $type, workflow } = (await account.resolve<{ workflow: string | Fields }>(reference)).value;
    assert.equal($type, NSID.policy);
    const parsed = typeof workflow === "string" ? load(workflow, { schema: CORE_SCHEMA.withTags(mergeTag) }) : workflow;
    const jobs = Object.values((parsed as Workflow).jobs);
    assert(jobs.length > 0, "the policy has no job");
    for (const job of jobs) {
      const variables: Values = {
        "inputs.self-did": account.did,
        "inputs.counterparty-did": counterparty,
        "inputs.perspective": perspective,
        "inputs.mode": "full",
      };
      for (const step of job.steps) {
        const outputs = await runAction(account, step.uses ?? "", expand(step.with, variables));
        for (const [name, value] of Object.entries(outputs)) variables[`steps.${step.id}.outputs.${name}`] = value;
      }
      const { allow, violations } = expand(job.outputs, variables);
      if (allow !== "true") return violations || "the output allow is not true";
    }
  }
  return undefined;
}

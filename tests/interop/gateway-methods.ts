// Calls every gateway method with @atproto/api and service tokens from a PDS.
//
// The client validates inputs, outputs and subscription messages against lexicons/. Prints the called NSIDs as JSON.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { readFileSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Agent, AtpAgent } from "@atproto/api";
import { parseLexiconDoc } from "@atproto/lexicon";
import { Subscription } from "@atproto/xrpc-server";
import { readInput } from "./input.ts";

type Fields = Record<string, unknown>;
type Input = Record<"gatewayUrl" | "gatewayDid" | "pdsUrl" | "handle" | "password" | "image", string>;

const WAIT_TIMEOUT_MS = 300_000;
const LEXICON_DIRECTORY = join(import.meta.dirname, "../../lexicons");

const { gatewayUrl, gatewayDid, pdsUrl, handle, password, image, backupCommand } = readInput<
  Input & { backupCommand: string[] }
>();
const lexicons = readdirSync(LEXICON_DIRECTORY, { recursive: true, encoding: "utf8" })
  .filter((file) => file.endsWith(".json"))
  .map((file) => parseLexiconDoc(JSON.parse(readFileSync(join(LEXICON_DIRECTORY, file), "utf8"))));
const pds = new AtpAgent({ service: pdsUrl });
await pds.login({ identifier: handle, password });
const gateway = new Agent(gatewayUrl);
lexicons.forEach((lexicon) => gateway.lex.add(lexicon));
const called = new Set<string>();

/** Finds a method by its short name, and gets a service token for it. */
async function prepare(method: string) {
  const lexicon = lexicons.find(({ id }) => id.endsWith(`.${method}`));
  assert(lexicon, `${method} has no lexicon`);
  called.add(lexicon.id);
  const { token } = (await pds.com.atproto.server.getServiceAuth({ aud: gatewayDid, lxm: lexicon.id })).data;
  return { nsid: lexicon.id, type: lexicon.defs.main.type, headers: { authorization: `Bearer ${token}` } };
}

async function call<T = Fields>(method: string, input?: Fields): Promise<T> {
  const { nsid, type, headers } = await prepare(method);
  const [params, body] = type === "query" ? [input, undefined] : [undefined, input];
  gateway.lex.assertValidXrpcParams(nsid, params);
  if (body) gateway.lex.assertValidXrpcInput(nsid, body);
  const response = await gateway.call(nsid, params, body, { headers });
  assert.equal(response.headers["cache-control"], "no-store");
  return response.data as T;
}

async function until(description: string, predicate: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = Date.now() + WAIT_TIMEOUT_MS;
  while (!(await predicate())) {
    assert(Date.now() < deadline, `timed out waiting for ${description}`);
    await sleep(500);
  }
}

const name = "ci";
const events: Fields[] = [];

/** Appends the cluster's events to `events` until the stream fails. */
async function subscribe(): Promise<void> {
  const { nsid, headers } = await prepare("subscribeClusters");
  const subscription = new Subscription<Fields>({
    service: new URL(gatewayUrl).origin.replace("http", "ws"),
    method: nsid,
    getParams: () => ({ name }),
    validate: (message: unknown) => gateway.lex.assertValidXrpcMessage<Fields>(nsid, message),
    headers,
  });
  for await (const event of subscription) events.push(event);
}

function waitForEvent(type: string, fields: Fields): Promise<void> {
  const matches = (event: Fields) =>
    String(event.$type).endsWith(type) && Object.entries(fields).every(([field, value]) => event[field] === value);
  return until(`${type} ${JSON.stringify(fields)}`, () => events.some(matches));
}

async function checkLifecycle(): Promise<void> {
  await call("createCluster", { name });
  await waitForEvent("#member", { cluster: name, phase: "Ready", snapshot: false });
  assert.deepEqual(await call("createCluster", { name }), { phase: "Ready" });
  await call("createCluster", { name: "filtered" });
  await call("updateCluster", { name, spec: { nodes: { max: 1 } } });
  await call("sleepCluster", { name });
  await call("wakeCluster", { name });
  assert.deepEqual(await call("controlPlaneDown", { name }), { phase: "Unavailable" });
  assert.deepEqual(await call("controlPlaneUp", { name }), { phase: "Ready" });
  const { cluster } = await call<{ cluster: Fields }>("getCluster", { name });
  assert.deepEqual(cluster.spec, { running: true, nodes: { max: 1 } });
  const { clusters } = await call<{ clusters: Fields[] }>("listClusters");
  assert.match(String(clusters[0].server), /^https:\/\/[^/]+\/clusters\/root:[^:]+:ci:clusters$/);
  assert.equal((await call<{ clusters: Fields[] }>("listClusterDetails")).clusters.length, 2);
  assert.equal((await call<{ usage: Fields }>("getSession")).usage.clusters, 2);
}

async function checkKubeconfigs(): Promise<void> {
  const lifetimes: [Fields, number | null][] = [
    [{}, 28_800],
    [{ ttlSeconds: 86_400 }, 86_400],
    [{ ttlSeconds: 0 }, null],
    [{ noExpiry: true }, null],
  ];
  for (const [options, seconds] of lifetimes) {
    const { kubeconfig, serial } = await call<Record<string, string>>("getKubeconfig", { name, ...options });
    const encoded = /client-certificate-data: (\S+)/.exec(kubeconfig)?.[1] ?? "";
    const certificate = new X509Certificate(Buffer.from(encoded, "base64"));
    assert.deepEqual(certificate.subject.split("\n").sort(), [`CN=${pds.did}`, "O=socialweb.computer:cluster-owners"]);
    const remaining = (Date.parse(certificate.validTo) - Date.now()) / 1000;
    assert(seconds ? Math.abs(remaining - seconds) < 60 : remaining > 365 * 86_400, certificate.validTo);
    for (const spelling of [serial, certificate.serialNumber]) {
      assert.deepEqual(await call("revokeKubeconfig", { name, serial: spelling }), { serial, revoked: true });
    }
    const { kubeconfigs } = await call<{ kubeconfigs: Fields[] }>("listKubeconfigs", { name });
    const record = kubeconfigs.find((listed) => listed.serial === serial);
    assert.deepEqual([record?.revoked, record?.noExpiry], [true, !seconds]);
  }
}

async function checkApply(): Promise<void> {
  const manifests = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: Invalid}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: a}}
`;
  for (const outcome of ["created", "configured"]) {
    const { results } = await call<{ results: Fields[] }>("applyManifests", { cluster: name, manifests });
    const outcomes = results.map((result) => result.outcome);
    assert.deepEqual(outcomes, [outcome, "failed", outcome], JSON.stringify(results));
  }
  const apply = (fieldManager: string, options?: Fields) => {
    const manifest = JSON.stringify({ apiVersion: "v1", kind: "ConfigMap", data: { owner: fieldManager } });
    return call("kubectlApplyServerSide", { cluster: name, name: "a", manifest, fieldManager, ...options });
  };
  const remove = () => call("deleteObject", { cluster: name, apiVersion: "v1", kind: "ConfigMap", name: "a" });
  assert.equal((await apply("first", { dryRun: true })).dryRun, true);
  await assert.rejects(remove(), { error: "NotFound" });
  assert.equal((await apply("first")).namespace, "default");
  await assert.rejects(apply("second&force=true"), { error: "Conflict" });
  await apply("second", { force: true });
  await remove();
  await assert.rejects(remove(), { error: "NotFound" });
}

async function checkSecrets(): Promise<void> {
  const secret = { cluster: name, path: "apps/web" };
  const values = { data: { password: "first" }, binaryData: { keystore: "/wAB" } };
  assert.equal((await call("putSecret", { ...secret, ...values, cas: 0 })).version, 1);
  await assert.rejects(call("putSecret", { ...secret, ...values, cas: 0 }), { error: "Conflict" });
  assert.equal((await call("rollbackSecret", { ...secret, version: 1 })).version, 2);
  await call("deleteSecret", secret);
  await assert.rejects(call("getSecret", secret), { error: "SecretNotFound" });
  await call("undeleteSecret", secret);
  await call("destroySecret", { ...secret, versions: [1] });
  const { data, binaryData } = await call("getSecret", { ...secret, version: 2 });
  assert.deepEqual({ data, binaryData }, values);
  const { versions } = await call<{ versions: Fields[] }>("getSecretHistory", secret);
  assert.deepEqual([versions[0].state, versions[1].state], ["destroyed", "active"]);
  const { secrets } = await call<{ secrets: Fields[] }>("listSecrets", { cluster: name, prefix: "apps/" });
  assert.deepEqual([secrets.length, secrets[0].keyCount], [1, 2]);
  await call("purgeSecret", secret);
}

async function checkAccess(cluster: string): Promise<void> {
  assert.equal((await call("updateAccessPolicy", { privatePreviews: true })).privatePreviews, true);
  await call("updateAccessPolicy", { privatePreviews: false });
  assert.equal((await call("getAccessPolicy")).privatePreviews, false);
  const link = { cluster, kind: "link", name: "review" };
  const { credential } = await call<{ credential: Fields }>("createAccessCredential", link);
  const settings = await call("updateClusterAccess", { cluster, exemptPaths: ["/hooks"] });
  assert.deepEqual([settings.access, settings.credentials], ["private", [credential]]);
  await call("revokeAccessCredential", { cluster, id: credential.id });
  assert.deepEqual((await call("getClusterAccess", { cluster })).credentials, []);
  // This script has only service tokens.
  await assert.rejects(call("createVisitToken", { cluster }), { error: "Forbidden" });
}

async function checkCopies(): Promise<void> {
  await call("forkCluster", { source: name, name: "fork", stopped: true, access: "private" });
  await checkAccess("fork");
  const { url } = await call<{ url: string }>("createExportLink", { name: "fork" });
  assert.match(await (await fetch(url)).text(), /^socialweb-computer archive/);
  assert.equal((await fetch(url)).status, 404);
  const archive = await call<Uint8Array>("exportCluster", { name: "fork" });
  const { nsid, headers } = await prepare("importCluster");
  await gateway.call(nsid, { name: "imported" }, archive, { headers, encoding: "application/octet-stream" });
  await call("deleteObject", { cluster: "imported", apiVersion: "example.com/v1", kind: "Widget", name: "a" });
  assert.equal((await call("getClusterAccess", { cluster: "imported" })).access, "private");
  await call("deleteCluster", { name: "imported" });
  await until("the deletion", async () => (await call<{ clusters: Fields[] }>("listClusters")).clusters.length === 3);
  assert.equal((await call<{ purged: string[] }>("purgeCluster", { name: "imported" })).purged.length, 1);
  assert.deepEqual(await call("purgeCluster", { name: "imported" }), { purged: [] });
  execFileSync(backupCommand[0], backupCommand.slice(1));
  const { backups } = await call<{ backups: Fields[] }>("listBackups", { cluster: "fork" });
  await call("restoreCluster", { source: "fork", backup: backups[0].id, name: "restored" });
  await call("restoreCluster", { source: "fork", backup: backups[0].id, inPlace: true });
  await call("deleteObject", { cluster: "restored", apiVersion: "example.com/v1", kind: "Widget", name: "a" });
  assert.equal((await call("getClusterAccess", { cluster: "restored" })).access, "private");
  await call("createTemporaryCluster", { name: "temporary", expiresAfterSeconds: 3600 });
  for (const copy of ["fork", "restored", "temporary"]) await call("deleteCluster", { name: copy });
  await until("the deletions", async () => (await call<{ clusters: Fields[] }>("listClusters")).clusters.length === 2);
}

async function checkJob(): Promise<void> {
  const containers = [{ name: "main", image, command: ["sh", "-c", "seq 1000000000000000 1000000000004000; echo end"] }];
  const spec = { template: { spec: { restartPolicy: "Never", containers } } };
  const job = { cluster: name, namespace: "default", name: "count" };
  const manifest = JSON.stringify({ apiVersion: "batch/v1", kind: "Job", spec });
  await call("kubectlApplyServerSide", { ...job, manifest });
  await until("the Job", async () => (await call("getJob", job)).phase === "Succeeded");
  const container = async (tailLines: number) =>
    (await call<{ pods: { containers: Fields[] }[] }>("getJob", { ...job, tailLines })).pods[0].containers[0];
  const expected = { name: "main", state: "terminated", reason: "Completed", exitCode: 0, log: "end\n" };
  assert.deepEqual(await container(1), expected);
  const log = String((await container(5000)).log);
  assert.deepEqual([log.length, log.slice(-4)], [64 * 1024, "end\n"]);
  await waitForEvent("#nodeClaim", { cluster: name, phase: "Joined" });
  assert.equal((await call<{ samples: Fields[] }>("getNodeHistory", { name })).samples.at(-1)?.nodes, 1);
  assert.deepEqual((await call<{ log: Fields[] }>("getRequests", { name })).log, []);
  assert.match((await call<{ did: string }>("describeGateway")).did, /^did:web:/);
  assert.deepEqual((await call<{ nodes: Fields[] }>("getUsage", { month: "2020-01" })).nodes, []);
  assert.match((await call<{ month: string }>("getUsage", {})).month, /^\d{4}-\d{2}$/);
  assert.match((await call<{ kubeconfig: string }>("getWorkspaceKubeconfig", {})).kubeconfig, /clusters\/root:/);
}

/** Follows `checkJob`, whose node the Deployment uses. */
async function checkDeploy(): Promise<void> {
  const target = { cluster: name, name: "web" };
  const settings = { image, port: 80, command: ["sh", "-c", "trap exit TERM; httpd -f & wait"] };
  assert.equal((await call("deployImage", { ...target, ...settings })).clusterCreated, false);
  await until("the rollout", async () => (await call("getRollout", target)).phase === "Ready");
  const { clusters } = await call<{ clusters: Fields[] }>("listClusterHealth");
  assert.deepEqual(clusters.find((cluster) => cluster.name === name)?.problems, []);
  const patch = { metadata: { labels: { patched: "yes" } } };
  const service = { ...target, apiVersion: "v1", kind: "Service" };
  const { object } = await call("patchObject", { ...service, patchType: "merge", patch });
  assert.deepEqual(await call("parseManifest", { cluster: name, manifest: JSON.stringify(object) }), { object });
  await call("updateObject", { cluster: name, manifest: JSON.stringify(object) });
  // The reference client cannot send messages on a subscription.
  const { nsid, headers } = await prepare("execPod");
  const url = new URL(`/xrpc/${nsid}?cluster=${name}&namespace=default&name=web`, gatewayUrl);
  assert.equal((await fetch(url, { headers })).status, 426);
  const { apps } = await call<{ apps: Fields[] }>("listApps", { cluster: name });
  assert.deepEqual([apps.length, apps[0].readyReplicas], [1, 1]);
  const { port, releases } = await call<{ port: number; releases: Fields[] }>("getApp", target);
  assert.deepEqual([port, releases.length, releases[0].outcome, releases[0].current], [80, 1, "Worked", true]);
  assert.deepEqual(await call("getAppLogs", { ...target, lines: 1 }), { lines: [], warnings: [] });
  await assert.rejects(call("rollbackApp", target), /has no earlier release/);
  await call("deployImage", { ...target, env: { MODE: "new" }, timeoutSeconds: 300 });
  await until("the second release", async () => (await call("getRollout", target)).outcome === "Worked");
  const rollback = await call("rollbackApp", { ...target, withSecrets: true });
  assert.deepEqual([rollback.revision, rollback.warnings ?? []], [1, []]);
  assert.deepEqual((await call("deleteApp", target)).keptClaims, []);
}

async function checkProject(): Promise<void> {
  const target = { cluster: name, name: "migrate" };
  const defaults = { healthCheck: { command: ["true"] } };
  const service = { name: "migrate", image: { reference: image, defaults }, entrypoint: ["true"], runsOnce: true };
  const project = { cluster: name, name: "shop", services: [service] };
  const deploy = async () => (await call<{ services: Fields[] }>("deployProject", project)).services[0];
  assert.equal((await deploy()).changed, true);
  await until("the one-time service", async () => (await call("getRollout", target)).outcome === "Worked");
  assert.equal((await deploy()).changed, false);
  const app = await call("getApp", target);
  assert.deepEqual([app.project, app.internal, app.runsOnce], ["shop", true, true]);

  const { id } = await call("startAppCommand", { ...target, command: ["sh", "-c", "echo hello; exit 3"] });
  const command = { ...target, id };
  await until("the command", async () => (await call("getAppCommand", command)).state === "Failed");
  const { exitCode, output } = await call("getAppCommand", { ...command, offset: 1 });
  assert.deepEqual([exitCode, output], [3, "ello\n"]);
  const { id: runningId } = await call("startAppCommand", { ...target, command: ["sleep", "600"] });
  const running = { ...target, id: runningId };
  assert.deepEqual((await call("stopAppCommand", running)).stopped, [runningId]);
  await assert.rejects(call("getAppCommand", running), /no such command/);
  await call("deleteApp", target);
}

async function checkTokens(): Promise<void> {
  const oidc = { issuer: "https://ci.test", claims: { repository: "team/shop" } };
  const { id } = await call("createToken", { name: "ci", actions: ["deploy"], clusters: ["pr-*"], oidc });
  const { tokens } = await call<{ tokens: Fields[] }>("listTokens");
  assert.deepEqual([tokens.length, tokens[0].oidc], [1, oidc]);
  await assert.rejects(call("exchangeOidcToken", { token: "a.b.c" }), /is not a JWT/);
  await call("revokeToken", { id });
}

async function checkMembers(): Promise<void> {
  await assert.rejects(call("addMember", { member: pds.did, role: "view" }), /owns this account/);
  await assert.rejects(call("removeMember", { member: pds.did }), /is not a member/);
  assert.deepEqual(await call("listMembers"), { members: [] });
  assert.deepEqual(await call("listMemberships"), { memberships: [] });
  const { operatorOrigin, ...signInMethods } = await call<{ operatorOrigin: string }>("describeSignIn");
  assert.match(operatorOrigin, /^http:\/\/console-\w+\.localhost:\d+$/);
  assert.deepEqual(signInMethods, { issuers: [], atproto: true });
  const { id, url } = await call<{ id: string; url: string }>("createInvitation", { role: "view" });
  const invitation = url.split("/").at(-1);
  assert.equal((await call("getInvitation", { invitation })).owner, pds.did);
  await assert.rejects(call("acceptInvitation", { invitation }), /to your own account/);
  await call("revokeInvitation", { id });
  assert.deepEqual(await call("listInvitations"), { invitations: [] });
}

async function checkOperatorMethods(): Promise<void> {
  await assert.rejects(call("createConsoleLink"), /on the server can create a link/);
  const needsOperator = /needs the session of an operator/;
  for (const method of ["listAccounts", "getDoctorReport"]) await assert.rejects(call(method), needsOperator);
  await assert.rejects(call("getAccountRequests", { subject: pds.did, name }), needsOperator);
  for (const method of ["getAccount", "updateAccount"]) {
    await assert.rejects(call(method, { subject: pds.did }), needsOperator);
  }
}

async function checkRegistry(): Promise<void> {
  const { id, token, registry } = await call<Record<string, string>>("createRegistryToken", { name: "ci" });
  const { tokens } = await call<{ tokens: Fields[] }>("listRegistryTokens");
  assert.deepEqual([tokens.length, tokens[0].id], [1, id]);
  const push = () =>
    fetch(new URL("/v2/empty/manifests/1", gatewayUrl), {
      method: "PUT",
      headers: { authorization: `Bearer ${token}`, "content-type": "application/vnd.oci.image.index.v1+json" },
      body: JSON.stringify({ schemaVersion: 2, manifests: [] }),
    });
  assert.equal((await push()).status, 201);
  const { images } = await call<{ images: Fields[] }>("listImages");
  assert.deepEqual([images.length, images[0].repository, images[0].tags], [1, "empty", ["1"]]);
  assert.deepEqual((await call("setImageRetention", { keep: 1, dryRun: true })).removed, []);
  await call("deleteImage", { name: "empty:1", unlessInUse: true });
  assert.deepEqual(await call("listImages"), { registry, images: [] });
  await call("revokeRegistryToken", { id });
  assert.equal((await push()).status, 401);
}

async function checkDeviceLogin(): Promise<void> {
  const { deviceCode, userCode } = await call("startDeviceLogin", { handle });
  assert.equal((await call("getDeviceLogin", { userCode })).handle, handle);
  await call("approveDeviceLogin", { userCode });
  assert.equal((await call("pollDeviceLogin", { deviceCode })).did, pds.did);
  assert.deepEqual(await call("deleteOtherSessions", {}), { revokedKubeconfigs: 0 });
  assert.deepEqual(await call("deleteSession"), { revokedKubeconfigs: 0 });
}

await assert.rejects(call("getKubeconfig", { name }), { error: "ClusterNotRunning" });
const subscriptionEnded = assert.rejects(subscribe(), { error: "IdentityRevoked" });
await waitForEvent("#cluster", { name, phase: "Unavailable", running: false, snapshot: true });
await waitForEvent("#info", { name: "SnapshotComplete" });
await checkLifecycle();
await checkKubeconfigs();
await checkApply();
await checkSecrets();
await checkCopies();
await checkJob();
await checkDeploy();
await checkProject();
await checkOperatorMethods();
await assert.rejects(call("listBidders"), /does not use the compute market/);
assert.deepEqual(await call("getWebhook"), {});
await assert.rejects(call("putWebhook", { url: "not a URL" }), /the webhook's URL is not valid/);
assert.deepEqual(await call("deleteWebhook"), { deleted: false });
await checkRegistry();
await checkTokens();
await checkMembers();
await checkDeviceLogin();
assert.deepEqual(await call("getTrust"), { did: pds.did, handle, vouches: [], agents: [], operators: [] });
assert.deepEqual(await call("resolveAccounts", { accounts: [handle, pds.did] }), {
  accounts: [
    { did: pds.did, handle },
    { did: pds.did, handle },
  ],
});
await assert.rejects(call("updateTrust", { change: "vouch", subject: handle }), /does not use the compute market/);
assert.deepEqual(await call("deleteCluster", { name }), { phase: "Draining" });
await waitForEvent("#cluster", { name, deleted: true });
assert(events.every((event) => event.name !== "filtered"));
assert.deepEqual(await call("revokeIdentity", {}), { revoked: [{ name: "filtered", state: "Revoked" }] });
await subscriptionEnded;
assert.deepEqual((await call("revokeAllAccess")).remainingAccess, []);
console.log(JSON.stringify([...called].sort()));

// The progress of a deployment, which ends at the app's URL or at the cause of a failure.

import { APP_NAMESPACE, type AppId, type Deployed, type Rollout, apps, getRollout } from "../api/deploy";
import { UrlChecker } from "../apps/url-check";
import { Action } from "../core/action";
import { Fragment, type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { appLink, clusterLink, currentRoute, deployLink, objectLink, setTitle } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button } from "../ui/controls";
import { Badge, Card, ErrorNotice, Notice, WebAddress, whenLoaded } from "../ui/display";

const POLL_INTERVAL_MS = 1000;

const STEPS: [Rollout["step"], string][] = [
  ["Node", "Start a node"],
  ["Image", "Start the container"],
  ["Port", "Wait for the port"],
  ["Route", "Publish the address"],
];

export const STATUSES: Record<Rollout["phase"], Status> = {
  Progressing: { label: "Deploying", tone: "warning" },
  Ready: { label: "Ready", tone: "good" },
  Failed: { label: "Failed", tone: "bad" },
};

const DEPLOYED_AT = "socialweb.computer/deployed-at";

interface Template {
  spec?: { template?: { metadata?: { annotations?: Record<string, string> } } };
}

/** The last `deployImage` call of this browser tab. */
let lastRun: (AppId & { warnings: string[]; deployedAt?: string; wasRolledBack?: boolean }) | undefined;

export function rememberRun({ cluster, name, warnings, objects, changedSecrets = [] }: Deployed): void {
  const secretWarnings = changedSecrets.map(
    (key) => `the secret ${key} has changed for all releases, so a rollback does not restore it`,
  );
  const deployment = objects.find(({ kind }) => kind === "Deployment") as Template | undefined;
  const deployedAt = deployment?.spec?.template?.metadata?.annotations?.[DEPLOYED_AT];
  lastRun = { cluster, name, warnings: [...warnings, ...secretWarnings], deployedAt };
}

/** Follows an app's rollout. If this tab's release fails after the previous one was stopped, returns to that one. */
export function followRollout(lifetime: AbortSignal, app: AppId, intervalMs = POLL_INTERVAL_MS) {
  const { cluster, name } = app;
  const ownRun = () => (lastRun?.cluster === cluster && lastRun.name === name ? lastRun : undefined);
  const rollback = new Action();
  const urlChecker = new UrlChecker(app);

  async function load(signal: AbortSignal, publish: (rollout: Rollout) => void): Promise<Rollout> {
    const state = await getRollout(cluster, name, signal);
    const run = ownRun();
    // A container that keeps running may be migrating its volume.
    const isDown = state.phase === "Failed" && state.previousRelease === "Stopped" && state.step !== "Port";
    if (isDown && run && !run.wasRolledBack && run.deployedAt === state.deployedAt) {
      await apps.rollBack(app, { ifDeployedAt: run.deployedAt });
      run.wasRolledBack = true;
      run.warnings = [
        `Your release has failed: ${sentence(state.message)} ${state.log ?? ""}`,
        "This is the return to the previous release. The data on its volumes was not rolled back.",
        ...run.warnings,
      ];
    }
    return urlChecker.apply(state, signal, publish);
  }

  const rollout: Poller<Rollout> = new Poller(lifetime, load, intervalMs);
  const rollBack = (ifDeployedAt?: string) =>
    rollback.run(() => apps.rollBack(app, { ifDeployedAt }).then(() => rollout.refresh()));

  function checkUrlAgain(): void {
    urlChecker.reset();
    void rollout.refresh();
  }

  const warningNotices = (warnings: string[]) =>
    [...(ownRun()?.warnings ?? []), ...warnings].map((warning) => <Notice tone="warning">{sentence(warning)}</Notice>);

  const progress = ({ phase, step, message, url, pod, log, warnings, previousRelease, deployedAt, urlCheck }: Rollout) => (
    <>
      <Card title="Rollout">
        <div class="card-body stack">
          <Steps current={step} hasFailed={phase === "Failed"} />
          <Notice tone={phase === "Progressing" ? "neutral" : STATUSES[phase].tone}>
            {sentence(message)}
            {phase === "Ready" && url && (
              <p>
                <WebAddress url={url} />
              </p>
            )}
          </Notice>
          {phase === "Failed" && previousRelease && (
            <Notice tone="warning">
              <div class="row spread">
                <p>
                  {previousRelease === "Serving" ? "The previous release still serves." : "The app is down."} A rollback
                  does not change the data on volumes.
                </p>
                <Button busy={rollback.busy} onclick={() => rollBack(deployedAt)}>
                  Roll back
                </Button>
              </div>
            </Notice>
          )}
          {urlCheck?.answers === false && (
            <Notice tone="warning">
              <div class="row spread">
                <p>This release runs, and has replaced any earlier one.</p>
                <Button onclick={checkUrlAgain}>Check again</Button>
              </div>
            </Notice>
          )}
          <ErrorNotice error={rollback.error} />
          {warningNotices(warnings)}
        </div>
      </Card>
      {pod && log && (
        <Card
          title="End of the log"
          actions={
            <a class="button" href={clusterLink(cluster, "logs", { pod: `${APP_NAMESPACE}/${pod}` })}>
              View logs
            </a>
          }
        >
          <div class="log short" role="log" aria-label="Container log" tabindex="0">
            {log}
          </div>
        </Card>
      )}
    </>
  );

  /** Like `progress`, but omits the steps of a finished rollout. */
  function summary(state: Rollout) {
    // Each visit checks the URL, and the steps would move the rest of the page meanwhile.
    const isCheckingUrl = state.phase === "Progressing" && state.step === "Route";
    if (state.phase !== "Ready" && !isCheckingUrl) return progress(state);
    return (
      <section class="stack tight" aria-label="Rollout">
        <Notice tone={isCheckingUrl ? "neutral" : "good"}>{sentence(state.message)}</Notice>
        {warningNotices(state.warnings)}
      </section>
    );
  }

  return { rollout, progress, summary };
}

export function createRolloutPage(lifetime: AbortSignal, cluster: string, name: string): View {
  const { rollout, progress } = followRollout(lifetime, { cluster, name });
  const image = currentRoute().query.get("image") ?? "";
  return () => {
    setTitle("Deploy", name);
    return (
      <div key="rollout" class="stack">
        <header class="row spread">
          <div class="row">
            <h1>{name}</h1>
            {rollout.value && <Badge {...STATUSES[rollout.value.phase]} />}
          </div>
          <div class="row">
            <a class="button" href={deployLink({ cluster, name, image })}>
              Deploy a new version
            </a>
            <a class="button" href={objectLink(cluster, "Deployment.apps", { namespace: APP_NAMESPACE, name })}>
              Open the Deployment
            </a>
            <a class="button primary" href={appLink({ cluster, name })}>
              Open the app
            </a>
          </div>
        </header>
        {whenLoaded(rollout, progress)}
      </div>
    );
  };
}

function Steps({ current, hasFailed }: { current: Rollout["step"]; hasFailed: boolean }) {
  const position = current === "Done" ? STEPS.length : STEPS.findIndex(([step]) => step === current);
  const stateOf = (index: number): Status => {
    if (index < position) return { label: "Done", tone: "good" };
    if (index > position) return { label: "Not started", tone: "neutral" };
    return hasFailed ? { label: "Failed", tone: "bad" } : { label: "In progress", tone: "warning" };
  };
  return (
    <ol class="rental-steps rollout-steps" aria-label="Steps">
      {STEPS.map(([, title], index) => (
        <li class={stateOf(index).tone} aria-current={index === position && "step"}>
          <p>{title}</p>
          <p class="hint">{stateOf(index).label}</p>
        </li>
      ))}
    </ol>
  );
}

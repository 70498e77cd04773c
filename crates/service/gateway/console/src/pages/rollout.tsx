// The progress of a deployment, which ends at the app's URL or at the cause of a failure.

import { APP_NAMESPACE, type AppId, type Deployed, type Rollout, getRollout } from "../api/deploy";
import { needsRole } from "../api/roles";
import { UrlChecker } from "../apps/url-check";
import { Fragment, type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { appLink, deployLink, objectLink, setTitle } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button, ButtonLink } from "../ui/controls";
import { Badge, Card, Notice, WebAddress, whenLoaded } from "../ui/display";
import { toast } from "../ui/toast";

const POLL_INTERVAL_MS = 1000;

const STEPS: [Rollout["step"], string][] = [
  ["Node", "Start a node"],
  ["Image", "Start the container"],
  ["Port", "Wait until it is ready"],
  ["Route", "Route the traffic"],
];

const STATUSES: Record<Rollout["phase"], Status> = {
  Progressing: { label: "Deploying", tone: "warning" },
  Ready: { label: "Ready", tone: "good" },
  Failed: { label: "Failed", tone: "bad" },
};

function statusOf({ phase, outcome, step, asleep }: Rollout): Status {
  if (phase === "Ready" && asleep) return { label: "Sleeping", tone: "neutral" };
  if (phase === "Progressing" && outcome === "Worked" && step !== "Route") return { label: "Starting", tone: "warning" };
  return STATUSES[phase];
}

type Run = AppId & Pick<Deployed, "notes" | "warnings">;

/** The last release that this browser tab has submitted. */
let lastRun: Run | undefined;

export function rememberRun({ cluster, name, notes, warnings }: Run): void {
  lastRun = { cluster, name, notes, warnings };
}

/** Shows the result of `deployImage`. */
export function reportRun(deployed: Deployed): void {
  rememberRun(deployed);
  if (deployed.unchanged && !deployed.notes) toast(`${deployed.name} is unchanged, so it was not restarted.`);
  if (deployed.hasPrivateUrl) toast(`The URL of ${deployed.name} admits only members, share links and header secrets.`);
}

/** Follows the rollout of an app's newest release. The server judges it, and returns to an earlier one if it fails. */
export function followRollout(lifetime: AbortSignal, app: AppId, intervalMs = POLL_INTERVAL_MS) {
  const { cluster, name } = app;
  const ownRun = () => (lastRun?.cluster === cluster && lastRun.name === name ? lastRun : undefined);
  const urlChecker = new UrlChecker(app);

  async function load(signal: AbortSignal, publish: (rollout: Rollout) => void): Promise<Rollout> {
    return urlChecker.apply(await getRollout(cluster, name, signal), signal, publish);
  }

  const rollout = new Poller(lifetime, load, intervalMs);

  function checkUrlAgain(): void {
    urlChecker.reset();
    void rollout.refresh();
  }

  const notices = (warnings: string[] = []) => [
    ownRun()?.notes?.map((note) => <Notice tone="neutral">{sentence(note)}</Notice>),
    [...(ownRun()?.warnings ?? []), ...warnings].map((warning) => <Notice tone="warning">{sentence(warning)}</Notice>),
  ];

  const progress = ({ release, phase, step, message, url, pod, log, warnings, urlCheck, ...state }: Rollout, runsOnce = false) => (
    <>
      <Card title="Rollout" description={release === undefined ? undefined : `Release ${release}`}>
        <div class="card-body stack">
          {!runsOnce && <Steps current={step} hasFailed={phase === "Failed" || state.outcome === "Failed"} />}
          <Notice tone={phase === "Progressing" ? "neutral" : STATUSES[phase].tone}>
            {sentence(message)}
            {phase === "Ready" && url && (
              <p>
                <WebAddress url={url} />
              </p>
            )}
          </Notice>
          {phase === "Failed" && state.previousRelease && !runsOnce && (
            <Notice tone="warning">{describeReturn(state)}</Notice>
          )}
          {urlCheck?.answers === false && (
            <Notice tone="warning">
              <div class="row spread">
                <p>This release runs, and has replaced any earlier one.</p>
                <Button onclick={checkUrlAgain}>Check again</Button>
              </div>
            </Notice>
          )}
          {notices(warnings)}
        </div>
      </Card>
      {pod && log && (
        <Card title="End of the log" description={`Pod ${pod}`}>
          <div class="log short" role="log" aria-label="Container log" tabindex="0">
            {log}
          </div>
        </Card>
      )}
    </>
  );

  /** Like `progress`, but omits the steps of a finished rollout. */
  function summary(state: Rollout, runsOnce = false) {
    // Each visit checks the URL, and the steps would move the rest of the page meanwhile.
    const isCheckingUrl = state.phase === "Progressing" && state.step === "Route";
    if (state.phase !== "Ready" && !isCheckingUrl) return progress(state, runsOnce);
    return (
      <section class="stack tight" aria-label="Rollout">
        <Notice tone={isCheckingUrl ? "neutral" : "good"}>{sentence(state.message)}</Notice>
        {notices(state.warnings)}
      </section>
    );
  }

  return { rollout, progress, summary, notices };
}

export function createRolloutPage(lifetime: AbortSignal, cluster: string, name: string): View {
  const { rollout, progress } = followRollout(lifetime, { cluster, name });
  return () => {
    setTitle("Deploy", name);
    return (
      <div key="rollout" class="stack">
        <header class="row spread">
          <div class="row">
            <AppHeading app={{ cluster, name }} />
            {rollout.value && !rollout.error && <Badge {...statusOf(rollout.value)} />}
          </div>
          <div class="row">
            <ButtonLink href={deployLink({ cluster, name })} {...needsRole("edit", cluster)}>
              Deploy a new version
            </ButtonLink>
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

/** Names the cluster too, because a preview has the same apps as its source. */
export function AppHeading({ app }: { app: AppId }) {
  return (
    <h1>
      {app.name} <span class="muted">in {app.cluster}</span>
    </h1>
  );
}

/** Says what runs after a release has failed. */
function describeReturn({ previousRelease, servingRelease }: Pick<Rollout, "previousRelease" | "servingRelease">) {
  const isServing = previousRelease === "Serving";
  if (servingRelease === undefined) return isServing ? "The previous release still serves." : "The app is down.";
  if (!isServing) return `The app is down. The server has returned to release ${servingRelease}, which does not start.`;
  return `Release ${servingRelease} serves instead. Changes to the data on volumes are not undone.`;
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

// The progress of a deployment, which ends at the app's URL or at the cause of a failure.

import { APP_NAMESPACE, type Rollout, getRollout } from "../api/deploy";
import { Fragment, type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink, currentRoute, deployLink, objectLink, setTitle } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Badge, Card, Notice, WebAddress, whenLoaded } from "../ui/display";

const POLL_INTERVAL_MS = 1000;

const STEPS: [Rollout["step"], string][] = [
  ["Node", "Start a node"],
  ["Image", "Start the container"],
  ["Port", "Wait for the port"],
  ["Route", "Publish the address"],
];

const STATUSES: Record<Rollout["phase"], Status> = {
  Progressing: { label: "Deploying", tone: "warning" },
  Ready: { label: "Ready", tone: "good" },
  Failed: { label: "Failed", tone: "bad" },
};

export function createRolloutPage(lifetime: AbortSignal, cluster: string, name: string): View {
  const rollout = new Poller(lifetime, (signal) => getRollout(cluster, name, signal), POLL_INTERVAL_MS);
  const image = currentRoute().query.get("image") ?? "";

  const progress = ({ phase, step, message, url, pod, log, warnings }: Rollout) => (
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
          {warnings.map((warning) => (
            <Notice tone="warning">{sentence(warning)}</Notice>
          ))}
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
            <a class="button primary" href={objectLink(cluster, "Deployment.apps", { namespace: APP_NAMESPACE, name })}>
              Open the Deployment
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

// The card that lists an app's releases, and the dialog that returns to one.

import { publicOrigin } from "../api/session-key";
import { type AppDetails, type AppId, type Outcome, type Release, type RollbackResult, apps, withoutDigest } from "../api/deploy";
import { needsRole } from "../api/roles";
import { toError } from "../core/action";
import { Fragment, h, redraw } from "../core/dom";
import { formatDate, sentence } from "../core/format";
import type { Status } from "../kubernetes/status";
import { rememberRun } from "../pages/rollout";
import { Button, Checkbox } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge, Card, ErrorNotice, Notice, Skeleton } from "../ui/display";
import { ShortTable } from "../ui/table";

const SHORT_LIST_ROWS = 4;

const OUTCOME_TONES: Record<Outcome, Status["tone"]> = {
  Pending: "warning",
  Worked: "good",
  Failed: "bad",
  Replaced: "neutral",
};

interface Plan {
  result?: RollbackResult;
  error?: Error;
}

function PlanView({ plan: { result, error } }: { plan: Plan }) {
  if (!result) return error ? <ErrorNotice error={error} /> : <Skeleton />;
  const { effects = ["no setting changes"], warnings = [] } = result;
  return (
    <>
      <ul class="effects" aria-label="Effects">
        {effects.map((effect) => (
          <li>{sentence(effect)}</li>
        ))}
      </ul>
      {warnings.map((warning) => (
        <Notice tone="warning">{sentence(warning)}</Notice>
      ))}
    </>
  );
}

export function createReleasesCard(id: AppId, refresh: () => Promise<unknown>) {
  const list = { isExpanded: false };

  function confirmRollback({ revision, image }: Release, { releases, secrets }: AppDetails) {
    const form = { withSecrets: false };
    const ifDeployedAt = releases.find(({ current }) => current)?.deployedAt;
    const request = () => ({ revision, ifDeployedAt, ...form });
    // The server's dry runs, with and without the secret values.
    const plans = new Map<boolean, Plan>();

    function loadPlan(): Plan {
      const { withSecrets } = form;
      const known = plans.get(withSecrets);
      if (known) return known;
      const plan: Plan = {};
      plans.set(withSecrets, plan);
      apps
        .rollBack(id, { ...request(), dryRun: true })
        .then((result) => (plan.result = result))
        .catch((error: unknown) => (plan.error = toError(error)))
        .finally(redraw);
      return plan;
    }

    openDialog({
      title: `Roll ${id.name} in ${id.cluster} back to release ${revision}?`,
      description: `A new release runs ${withoutDigest(image)} with the settings of release ${revision}.`,
      fields: () => (
        <>
          <PlanView plan={loadPlan()} />
          {secrets.length > 0 && (
            <Checkbox state={form} name="withSecrets">
              Also restore that release's secret values
            </Checkbox>
          )}
        </>
      ),
      submitLabel: "Roll back",
      canSubmit: () => loadPlan().result !== undefined,
      submit: async () => {
        const { warnings = [] } = await apps.rollBack(id, request());
        rememberRun({ ...id, warnings });
        await refresh();
      },
    });
  }

  function action(release: Release, app: AppDetails) {
    if (release.current) return <Badge label="Current" tone="neutral" />;
    if (release.outcome === "Failed" || release.outcome === "Pending") return undefined;
    return (
      <Button
        variant="quiet"
        aria-label={`Roll back to release ${release.revision}`}
        onclick={() => confirmRollback(release, app)}
        {...needsRole("edit", id.cluster)}
      >
        Roll back
      </Button>
    );
  }

  return (app: AppDetails) => (
    <Card title="Releases">
      <ShortTable
        state={list}
        limit={Math.max(SHORT_LIST_ROWS, app.releases.findIndex(({ current }) => current) + 1)}
        noun="releases"
        rows={app.releases}
        rowKey={({ revision }) => String(revision)}
        columns={{
          Release: ({ revision, outcome, assumed, cause }) => (
            <>
              <div class="row">
                <strong>{revision}</strong>
                {outcome && !assumed && <Badge label={outcome} tone={OUTCOME_TONES[outcome]} />}
                {assumed && <Badge label="Worked (assumed)" tone="neutral" />}
              </div>
              {cause && <p class="explanation bad">{sentence(cause)}</p>}
            </>
          ),
          Image: ({ image, digest, changes = [] }) => (
            <>
              <code title={digest ?? image}>{shortImageName(image)}</code>
              {changes.length > 0 && <p class="hint">Changes: {changes.join(", ")}</p>}
            </>
          ),
          Deployed: ({ deployedAt, author }) => [formatDate(deployedAt), author && <p class="hint">by {author}</p>],
        }}
        actions={app.runsOnce ? undefined : (release) => action(release, app)}
        empty="No releases yet."
      />
      {app.releases.map(
        ({ revision, log }) =>
          log && (
            <details key={revision} class="release-log">
              <summary>Log of release {revision}</summary>
              <pre>{log}</pre>
            </details>
          ),
      )}
    </Card>
  );
}

/** Omits the digest, and the host of the gateway's own registry. */
function shortImageName(image: string): string {
  const ownRegistry = `${new URL(publicOrigin).host}/`;
  return withoutDigest(image.startsWith(ownRegistry) ? image.slice(ownRegistry.length) : image);
}

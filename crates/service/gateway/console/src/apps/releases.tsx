// The card that lists an app's releases, and the dialog that returns to one.

import { type AppDetails, type AppId, type Outcome, type Release, apps, withoutDigest } from "../api/deploy";
import { needsRole } from "../api/roles";
import { Fragment, h } from "../core/dom";
import { formatDate, sentence } from "../core/format";
import type { Status } from "../kubernetes/status";
import { rememberWarnings } from "../pages/rollout";
import { Button, Checkbox } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge, Card } from "../ui/display";
import { ShortTable } from "../ui/table";

const SHORT_LIST_ROWS = 4;

const OUTCOME_TONES: Record<Outcome, Status["tone"]> = {
  Pending: "warning",
  Worked: "good",
  Failed: "bad",
  Replaced: "neutral",
};

export function createReleasesCard(id: AppId, refresh: () => Promise<unknown>) {
  const list = { isExpanded: false };

  function confirmRollback({ revision, image }: Release) {
    const form = { withSecrets: false };
    openDialog({
      title: `Roll ${id.name} in ${id.cluster} back to release ${revision}?`,
      description: `A new release runs ${withoutDigest(image)} with that release's variables. Volumes and domains stay as they are.`,
      fields: () => (
        <Checkbox state={form} name="withSecrets">
          Also restore that release's secret values
        </Checkbox>
      ),
      submitLabel: "Roll back",
      submit: async () => {
        const { warnings = [] } = await apps.rollBack(id, { revision, ...form });
        rememberWarnings({ ...id, warnings });
        await refresh();
      },
    });
  }

  function action(release: Release) {
    if (release.current) return <Badge label="Current" tone="neutral" />;
    if (release.outcome === "Failed" || release.outcome === "Pending") return undefined;
    return (
      <Button
        variant="quiet"
        aria-label={`Roll back to release ${release.revision}`}
        onclick={() => confirmRollback(release)}
        {...needsRole("edit", id.cluster)}
      >
        Roll back
      </Button>
    );
  }

  return ({ releases, runsOnce }: AppDetails) => (
    <Card title="Releases">
      <ShortTable
        state={list}
        limit={Math.max(SHORT_LIST_ROWS, releases.findIndex(({ current }) => current) + 1)}
        noun="releases"
        rows={releases}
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
        actions={runsOnce ? undefined : action}
        empty="No releases yet."
      />
    </Card>
  );
}

/** Omits the digest, and the host of the gateway's own registry. */
function shortImageName(image: string): string {
  const ownRegistry = `${location.host}/`;
  return withoutDigest(image.startsWith(ownRegistry) ? image.slice(ownRegistry.length) : image);
}

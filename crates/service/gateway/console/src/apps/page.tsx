// The page of one app: its rollout, settings, releases, requests and log.

import { APP_NAMESPACE, type AppDetails, type AppId, type Release, apps, deployImage, withoutDigest } from "../api/deploy";
import { Fragment, type View, h } from "../core/dom";
import { formatDate, sentence } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink, deployLink, objectLink, setTitle } from "../core/router";
import { followRollout, rememberRun } from "../pages/rollout";
import { Button, Checkbox, IconButton } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge, Card, Notice, WebAddress, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";
import { PodsBadge } from "./list";
import { createRequestCards } from "./requests";
import { DomainsCard, type Editor, VariablesCard, VolumesCard, openImageDialog } from "./settings";

const ROLLOUT_INTERVAL_MS = 2000;

export function createAppPage(lifetime: AbortSignal, id: AppId): View {
  const details = new Poller(lifetime, (signal) => apps.get(id, signal));
  const logs = new Poller(lifetime, (signal) => apps.logs(id, signal));
  const { rollout, summary } = followRollout(lifetime, id, ROLLOUT_INTERVAL_MS);
  const requestCards = createRequestCards(lifetime, id);
  const refresh = () => Promise.all([details.refresh(), rollout.refresh()]);

  const change: Editor["change"] = async (settings) => {
    // Someone else may have deployed another image since the last poll.
    const { image } = await apps.get(id);
    rememberRun(await deployImage({ ...id, image, ...settings }));
    await refresh();
  };

  const confirmRollback = ({ revision, image }: Release) =>
    openDialog({
      title: `Roll back to release ${revision}?`,
      description: `The app runs ${withoutDigest(image)} with that release's variables. Volumes and the values of secrets stay as they are.`,
      submitLabel: "Roll back",
      submit: () => apps.rollBack(id, { revision }).then(refresh),
    });

  function confirmDelete({ volumes }: AppDetails) {
    const form = { deleteVolumes: false };
    openDialog({
      title: `Delete ${id.name}?`,
      description: "The app stops, and its secrets are deleted. Its cluster is kept.",
      fields: () =>
        Object.keys(volumes).length > 0 && (
          <Checkbox state={form} name="deleteVolumes">
            Also delete its volumes with their data
          </Checkbox>
        ),
      submitLabel: "Delete app",
      destructive: true,
      submit: async () => {
        await apps.delete(id, form.deleteVolumes);
        location.hash = "#/";
        toast(`Deleting ${id.name}.`);
      },
    });
  }

  const header = (editor: Editor) => (
    <header class="row spread">
      <div class="row">
        <h1>{id.name}</h1>
        <PodsBadge app={editor.app} />
        {editor.app.url && <WebAddress url={editor.app.url} />}
      </div>
      <div class="row">
        <Button variant="primary" onclick={() => openImageDialog(editor)}>
          Change the image
        </Button>
        <a class="button" href={deployLink({ ...id, current: editor.app.image })}>
          All settings
        </a>
        <a class="button" href={objectLink(id.cluster, "Deployment.apps", { namespace: APP_NAMESPACE, name: id.name })}>
          Deployment
        </a>
        <a class="button" href={clusterLink(id.cluster)}>
          Cluster
        </a>
        <IconButton icon="trash" label={`Delete ${id.name}`} onclick={() => confirmDelete(editor.app)} />
      </div>
    </header>
  );

  const releasesCard = ({ releases }: AppDetails) => (
    <Card title="Releases">
      <Table
        rows={releases}
        rowKey={({ revision }) => String(revision)}
        columns={{
          Release: ({ revision }) => revision,
          Deployed: ({ deployedAt }) => formatDate(deployedAt),
          Image: ({ image }) => <code title={image}>{shortImageName(image)}</code>,
        }}
        actions={(release) =>
          release === releases[0] ? (
            <Badge label="Current" tone="good" />
          ) : (
            <Button
              variant="quiet"
              aria-label={`Roll back to release ${release.revision}`}
              onclick={() => confirmRollback(release)}
            >
              Roll back
            </Button>
          )
        }
        empty="No releases yet."
      />
    </Card>
  );

  const logCard = () => (
    <Card title="Log" description="The last 100 lines of each Pod.">
      {whenLoaded(logs, ({ lines, warnings }) => [
        warnings.map((warning) => <p class="table-note">{sentence(warning)}</p>),
        lines.length > 0 && (
          <div class="log app-log" role="log" aria-label="Log of all Pods" tabindex="0" afterRender={followEnd}>
            {lines.map(({ pod, text }) => `${pod.slice(pod.lastIndexOf("-") + 1)}  ${text}\n`).join("")}
          </div>
        ),
      ])}
    </Card>
  );

  const content = (app: AppDetails) => {
    const editor = { app, change };
    return (
      <>
        {header(editor)}
        {app.asleep ? (
          <Notice tone="neutral">The cluster sleeps. The next request wakes it.</Notice>
        ) : (
          whenLoaded(rollout, summary)
        )}
        <div key="columns" class="app-columns">
          <div class="stack">
            {requestCards(app)}
            {releasesCard(app)}
          </div>
          <div class="stack">
            <VariablesCard editor={editor} />
            <DomainsCard editor={editor} />
            <VolumesCard editor={editor} />
          </div>
        </div>
        {logCard()}
      </>
    );
  };

  return () => {
    setTitle(id.name, "Apps");
    return (
      <div key="app" class="stack">
        {whenLoaded(details, content)}
      </div>
    );
  };
}

/** Omits the digest, and the host of the gateway's own registry. */
function shortImageName(image: string): string {
  const ownRegistry = `${location.host}/`;
  return withoutDigest(image.startsWith(ownRegistry) ? image.slice(ownRegistry.length) : image);
}

/** Keeps the newest line in view, unless the user is reading the log. */
function followEnd(log: HTMLElement): void {
  if (!log.matches(":hover, :focus")) log.scrollTop = log.scrollHeight;
}

// The page of one app: its rollout, settings, releases, requests and log.

import { type Account, findCluster } from "../api/account";
import { APP_NAMESPACE, type AppDetails, type AppId, apps, deployImage } from "../api/deploy";
import { needsRole } from "../api/roles";
import { Fragment, type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink, deployLink, objectLink, setTitle } from "../core/router";
import { AccessBadge } from "../pages/access-choice";
import { PreviewNote } from "../pages/cluster-actions";
import { AppHeading, followRollout, reportRun } from "../pages/rollout";
import { Button, ButtonLink, Checkbox, IconButton } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge, Card, Notice, whenLoaded } from "../ui/display";
import { toast } from "../ui/toast";
import { AppAddress, AppBadges } from "./list";
import { StartupCard, createProjectCard } from "./project";
import { createReleasesCard } from "./releases";
import { createRequestCards } from "./requests";
import { DomainsCard, type Editor, VariablesCard, VolumesCard, openImageDialog } from "./settings";

const ROLLOUT_INTERVAL_MS = 2000;

export function createAppPage(lifetime: AbortSignal, account: Account, id: AppId): View {
  const details = new Poller(lifetime, (signal) => apps.get(id, signal));
  const logs = new Poller(lifetime, (signal) => apps.logs(id, signal));
  const { rollout, summary } = followRollout(lifetime, id, ROLLOUT_INTERVAL_MS);
  // These cards poll the gateway, so they are created only for an app that shows them.
  let requestCards: ReturnType<typeof createRequestCards> | undefined;
  let projectCard: ReturnType<typeof createProjectCard> | undefined;
  const refresh = () => Promise.all([details.refresh(), rollout.refresh()]);
  const releasesCard = createReleasesCard(id, refresh);

  const change: Editor["change"] = async (settings) => {
    reportRun(await deployImage({ ...id, ...settings }));
    await refresh();
  };

  function confirmDelete({ volumes }: AppDetails) {
    const form = { deleteVolumes: false };
    openDialog({
      title: `Delete ${id.name} in ${id.cluster}?`,
      description: "The app stops. Its secrets are deleted, unless it leaves volumes. Its cluster is kept.",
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
        <AppHeading app={id} />
        {rollout.value?.urlCheck?.answers === false ? (
          <Badge label="URL fails" tone="bad" />
        ) : (
          <AppBadges app={editor.app} />
        )}
        <AccessBadge cluster={findCluster(account, id.cluster)} />
        <AppAddress app={editor.app} />
        <PreviewNote account={account} cluster={id.cluster} />
      </div>
      <div class="row">
        <Button variant="primary" onclick={() => openImageDialog(editor)} {...needsRole("edit", id.cluster)}>
          Change the image
        </Button>
        <ButtonLink href={deployLink(id)} {...needsRole("edit", id.cluster)}>
          All settings
        </ButtonLink>
        <a class="button" href={objectLink(id.cluster, "Deployment.apps", { namespace: APP_NAMESPACE, name: id.name })}>
          Deployment
        </a>
        <a class="button" href={clusterLink(id.cluster)}>
          Cluster
        </a>
        <IconButton
          icon="trash"
          label={`Delete ${id.name}`}
          onclick={() => confirmDelete(editor.app)}
          {...needsRole("edit", id.cluster)}
        />
      </div>
    </header>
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
    if (!app.internal) requestCards ??= createRequestCards(lifetime, id);
    if (app.project) projectCard ??= createProjectCard(lifetime, id.cluster);
    return (
      <>
        {header(editor)}
        {app.asleep ? (
          <Notice tone="neutral">The cluster sleeps.{!app.internal && " The next request wakes it."}</Notice>
        ) : (
          whenLoaded(rollout, (state) => summary(state, app.runsOnce))
        )}
        <div key="columns" class="app-columns">
          <div class="stack">
            {!app.internal && requestCards?.(app)}
            {releasesCard(app)}
          </div>
          <div class="stack">
            {app.project && projectCard?.(app)}
            <StartupCard app={app} />
            <VariablesCard editor={editor} />
            {!app.internal && <DomainsCard editor={editor} />}
            <VolumesCard editor={editor} />
          </div>
        </div>
        {logCard()}
      </>
    );
  };

  return () => {
    setTitle(id.name, id.cluster, "Apps");
    return (
      <div key="app" class="stack">
        {whenLoaded(details, content)}
      </div>
    );
  };
}

/** Keeps the newest line in view, unless the user is reading the log. */
function followEnd(log: HTMLElement): void {
  if (!log.matches(":hover, :focus")) log.scrollTop = log.scrollHeight;
}

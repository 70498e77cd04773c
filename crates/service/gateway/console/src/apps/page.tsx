// The page of one app: its rollout, settings, releases, requests and log.

import { type Account, clusterState, findCluster } from "../api/account";
import { APP_NAMESPACE, type AppDetails, type AppId, apps } from "../api/deploy";
import type { Cluster } from "../api/gateway";
import { needsRole } from "../api/roles";
import { Fragment, type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink, deployLink, objectLink, setTitle } from "../core/router";
import { AccessBadge } from "../pages/access-choice";
import { PreviewNote, StartStopButton } from "../pages/cluster-actions";
import { AppHeading, followRollout } from "../pages/rollout";
import { Button, ButtonLink, IconButton } from "../ui/controls";
import { Badge, Card, Empty, Notice, whenLoaded } from "../ui/display";
import { Changes } from "./changes";
import { ContainerCard, CrashCard } from "./container";
import { openDeleteDialog } from "./delete";
import { AppAddress, AppBadges } from "./list";
import { StartupCard, createProjectCard } from "./project";
import { createReleasesCard } from "./releases";
import { createRequestCards } from "./requests";
import { DomainsCard, type Editor, VariablesCard, VolumesCard, openImageDialog } from "./settings";

const ROLLOUT_INTERVAL_MS = 2000;

export function createAppPage(lifetime: AbortSignal, account: Account, id: AppId): View {
  const details = new Poller(lifetime, (signal) => apps.get(id, signal));
  const logs = new Poller(lifetime, (signal) => apps.logs(id, signal));
  const { rollout, summary, notices } = followRollout(lifetime, id, ROLLOUT_INTERVAL_MS);
  // These cards poll the gateway, so they are created only for an app that shows them.
  let requestCards: ReturnType<typeof createRequestCards> | undefined;
  let projectCard: ReturnType<typeof createProjectCard> | undefined;
  const refresh = () => Promise.all([details.refresh(), rollout.refresh()]);
  const releasesCard = createReleasesCard(id, refresh);

  const changes = new Changes(id, findCluster(account, id.cluster)?.metadata.uid ?? id.cluster, refresh);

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
          onclick={() => openDeleteDialog(editor.app, () => changes.discard())}
          {...needsRole("edit", id.cluster)}
        />
      </div>
    </header>
  );

  const logCard = () => (
    <Card title="Log" description="The last 100 lines of each Pod, after those from before a sleep.">
      {whenLoaded(logs, ({ lines, warnings }) => [
        warnings.map((warning) => <p class="table-note">{sentence(warning)}</p>),
        lines.length === 0 && warnings.length === 0 && <p class="table-note">The app has written no lines.</p>,
        lines.length > 0 && (
          <div class="log app-log" role="log" aria-label="Log of all Pods" tabindex="0" afterRender={followEnd}>
            {lines.map(({ pod, text }) => `${pod.slice(pod.lastIndexOf("-") + 1)}  ${text}\n`).join("")}
          </div>
        ),
      ])}
    </Card>
  );

  const content = (app: AppDetails) => {
    const editor = { app, changes };
    const volumes = findCluster(account, id.cluster)?.status?.volumes ?? [];
    if (!app.internal) requestCards ??= createRequestCards(lifetime, id);
    if (app.project) projectCard ??= createProjectCard(lifetime, id.cluster);
    return (
      <>
        {header(editor)}
        {app.asleep ? (
          [<Notice tone="neutral">The cluster sleeps.{!app.internal && " The next request wakes it."}</Notice>, notices()]
        ) : (
          whenLoaded(rollout, (state) => summary(state, app.runsOnce))
        )}
        <CrashCard app={app} />
        <div key="columns" class="app-columns">
          <div class="stack">
            {!app.internal && requestCards?.(app)}
            {releasesCard(app)}
          </div>
          <div class="stack">
            {app.project && projectCard?.(app)}
            <ContainerCard app={app} />
            <StartupCard app={app} />
            <VariablesCard editor={editor} />
            {!app.internal && <DomainsCard editor={editor} />}
            <VolumesCard editor={editor} statuses={volumes.filter(({ namespace }) => namespace === APP_NAMESPACE)} />
          </div>
        </div>
        {logCard()}
        {changes.render(Object.keys(app.volumes).length > 0)}
      </>
    );
  };

  const stopped = (cluster: Cluster) => (
    <>
      <header class="row">
        <AppHeading app={id} />
        <Badge label="Stopped" tone="neutral" />
      </header>
      <Empty icon="pause" title="The cluster is stopped" action={<StartStopButton account={account} cluster={cluster} variant="primary" />}>
        The app does not run until you start {id.cluster}. Its settings, releases and volumes are kept.
      </Empty>
    </>
  );

  return () => {
    setTitle(id.name, id.cluster, "Apps");
    const cluster = findCluster(account, id.cluster);
    const isStopped = cluster && clusterState(cluster) === "Stopped";
    return (
      <div key="app" class="stack">
        {isStopped ? stopped(cluster) : whenLoaded(details, content)}
      </div>
    );
  };
}

/** Keeps the newest line in view, unless the user is reading the log. */
function followEnd(log: HTMLElement): void {
  if (!log.matches(":hover, :focus")) log.scrollTop = log.scrollHeight;
}

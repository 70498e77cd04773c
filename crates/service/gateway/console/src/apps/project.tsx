// The cards that show an app's project, and what must happen before the app starts.

import { type AppDetails, apps } from "../api/deploy";
import { h } from "../core/dom";
import { Poller } from "../core/poller";
import { appLink } from "../core/router";
import { Card, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { commandLine } from "./container";
import { AppBadges } from "./list";

const POLL_INTERVAL_MS = 10_000;

export function createProjectCard(lifetime: AbortSignal, cluster: string) {
  const list = new Poller(lifetime, (signal) => apps.listIn(cluster, signal), POLL_INTERVAL_MS);
  return (app: AppDetails) => (
    <Card
      title={`Project ${app.project}`}
      description="The project's next run replaces edits that you make here. To keep one, add it to the Compose file."
    >
      {whenLoaded(list, (listed) => (
        <Table
          rows={listed.apps.filter(({ project }) => project === app.project)}
          rowKey={({ name }) => name}
          columns={{
            Service: (service) => (service.name === app.name ? app.name : <a href={appLink(service)}>{service.name}</a>),
            Status: (service) => <AppBadges app={service.name === app.name ? app : service} />,
          }}
        />
      ))}
    </Card>
  );
}

/** Renders nothing for an app without dependencies and without a release command. */
export function StartupCard({ app }: { app: AppDetails }) {
  const { dependsOn, releaseCommand } = app;
  if (!dependsOn && !releaseCommand) return undefined;
  return (
    <Card title="Startup">
      <div class="card-body stack tight">
        {dependsOn && <p>Depends on {dependsOn.join(", ")}.</p>}
        {releaseCommand && (
          <p>
            Release command: <code>{commandLine(releaseCommand)}</code>
          </p>
        )}
      </div>
    </Card>
  );
}

// The Secrets tab: the secrets in the cluster's vault. The route's `path` parameter opens one of them.

import { needsRole } from "../api/roles";
import { secrets } from "../api/secrets";
import { type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { clusterLink, currentRoute } from "../core/router";
import { Button, Search, bind, matches } from "../ui/controls";
import { Age, Badge, Card, Empty, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { POLL_INTERVAL_MS, STATUSES, createSecretPage } from "./secret";
import { openSecretEditor } from "./secret-editor";
import type { Tab, TabContext } from "./tab";

export const secretsTab: Tab = { id: "secrets", title: "Secrets", availableWhenStopped: true, create };

function create({ lifetime, name: cluster }: TabContext): View {
  const outlet = new Outlet(lifetime);
  return () => {
    const path = currentRoute().query.get("path");
    return outlet.render(`/${path ?? ""}`, (pageLifetime) =>
      path ? createSecretPage(pageLifetime, { cluster, path }) : createList(pageLifetime, cluster),
    );
  };
}

function createList(lifetime: AbortSignal, cluster: string): View {
  const list = new Poller(lifetime, (signal) => secrets.list(cluster, signal), POLL_INTERVAL_MS);
  const filter = { query: "" };
  const link = (path: string) => clusterLink(cluster, "secrets", { path });
  const add = () =>
    openSecretEditor({ name: { cluster, path: "" }, version: 0, onSaved: (path) => (location.hash = link(path)) });

  return () => (
    <Card
      title="Vault"
      description="Versioned secrets, stored encrypted. An ExternalSecret copies one into a Kubernetes Secret."
      actions={[
        <Search label="Filter by path" {...bind(filter, "query")} />,
        <Button icon="plus" onclick={add} {...needsRole("edit", cluster)}>
          New secret
        </Button>,
      ]}
    >
      {whenLoaded(list, (loaded) => (
        <Table
          rows={loaded.secrets.filter(({ path }) => matches(filter.query, path))}
          rowKey={({ path }) => path}
          columns={{
            Path: ({ path }) => <a href={link(path)}>{path}</a>,
            Version: ({ version }) => version,
            Status: ({ state }) => <Badge {...STATUSES[state]} />,
            Keys: ({ keyCount }) => keyCount,
            Updated: ({ createdAt }) => <Age time={createdAt} />,
          }}
          empty={
            loaded.secrets.length > 0 ? (
              "No secrets match."
            ) : (
              <Empty icon="key" title="No secrets yet">
                Add one here, or with the <a href="/download">client</a>: <code>socialweb secret put</code>.
              </Empty>
            )
          }
        />
      ))}
    </Card>
  );
}

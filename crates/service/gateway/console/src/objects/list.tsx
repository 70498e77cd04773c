// Lists the objects of any kind that a cluster serves.

import { Fragment, type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { kindLink } from "../core/router";
import { type Resource, discover, kindId } from "../kubernetes/resources";
import { objectStatus } from "../kubernetes/status";
import type { KubeObject } from "../kubernetes/types";
import { objectKey, watchResource } from "../kubernetes/watch";
import { Search, Select, bind, matches } from "../ui/controls";
import { Badge, ErrorNotice, Notice, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { withResource } from "./resolve";
import { type Columns, ObjectName, createdColumn } from "./tables";

/** Discovery takes a request for each API version. */
const DISCOVERY_INTERVAL_MS = 120_000;

export function createObjectList(lifetime: AbortSignal, cluster: string, selectedKind: () => string): View {
  const discovery = new Poller(lifetime, (signal) => discover(cluster, signal), DISCOVERY_INTERVAL_MS);
  const outlet = new Outlet(lifetime);
  const filter = { text: "" };

  function createTable(signal: AbortSignal, resource: Resource): View {
    const kind = kindId(resource);
    const objects = watchResource<KubeObject>(signal, cluster, resource);
    const paging = { page: 0 };
    const statusColumn: Columns<KubeObject> = {
      Status: (object) => {
        const status = objectStatus(kind, object);
        return status && <Badge {...status} />;
      },
    };
    return () =>
      whenLoaded(objects, (all) => (
        <Table
          rows={all.filter((object) => matches(filter.text, objectKey(object)))}
          rowKey={objectKey}
          paging={paging}
          columns={{
            Name: (object) => <ObjectName cluster={cluster} kind={kind} object={object} />,
            ...(all.some((object) => objectStatus(kind, object)) && statusColumn),
            Created: createdColumn,
          }}
          empty={all.length > 0 ? "No objects match the filter." : `This cluster has no ${resource.plural}.`}
        />
      ));
  }

  return () => {
    const kind = selectedKind();
    const { kindIds = [], skippedGroups = [] } = discovery.value ?? {};
    return (
      <>
        <ErrorNotice error={discovery.error} />
        {skippedGroups.length > 0 && (
          <Notice tone="warning">The kinds of these API groups could not be listed: {skippedGroups.join(", ")}.</Notice>
        )}
        <section class="card" aria-label="Objects">
          <header>
            <Select
              label="Kind"
              options={kindIds.includes(kind) ? kindIds : [kind, ...kindIds]}
              value={kind}
              onChange={(option) => history.replaceState(null, "", kindLink(cluster, option))}
            />
            <Search label="Filter by name or namespace" {...bind(filter, "text")} />
          </header>
          {outlet.render(kind, (signal) => withResource(signal, cluster, kind, createTable))}
        </section>
      </>
    );
  };
}

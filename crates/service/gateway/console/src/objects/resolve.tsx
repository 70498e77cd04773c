// Looks up the kind that a route names, before a view of its objects is created.

import { type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { type Resource, findResource } from "../kubernetes/resources";
import { Empty, whenLoaded } from "../ui/display";

const POLL_INTERVAL_MS = 60_000;

export function withResource(
  lifetime: AbortSignal,
  cluster: string,
  kind: string,
  create: (lifetime: AbortSignal, resource: Resource) => View,
): View {
  const lookup = new Poller(lifetime, (signal) => findResource(cluster, kind, signal), POLL_INTERVAL_MS);
  const outlet = new Outlet(lifetime);
  return () =>
    whenLoaded(lookup, (resource) => {
      if (resource) return outlet.render(resource.apiVersion, (signal) => create(signal, resource));
      outlet.clear();
      return (
        <Empty icon="alert" title="Kind not found">
          This cluster does not serve {kind}. Its CustomResourceDefinition may have been deleted.
        </Empty>
      );
    });
}

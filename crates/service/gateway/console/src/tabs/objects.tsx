// The Objects tab. Its routes are `objects/KIND` for a list, and `objects/KIND/NAMESPACE/NAME/VIEW` for one object.

import { type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { NO_NAMESPACE, currentRoute } from "../core/router";
import { createObjectList } from "../objects/list";
import { createObjectPage } from "../objects/page";
import { withResource } from "../objects/resolve";
import type { Tab, TabContext } from "./tab";

const DEFAULT_KIND = "Deployment.apps";

export const objectsTab: Tab = { id: "objects", title: "Objects", create };

function route() {
  const [kind = DEFAULT_KIND, namespace, name] = currentRoute().segments.slice(3);
  return { kind, namespace: namespace === NO_NAMESPACE ? undefined : namespace, name };
}

function create({ lifetime, name: cluster }: TabContext): View {
  const outlet = new Outlet(lifetime);
  return () => {
    const { kind, namespace, name } = route();
    const key = name ? JSON.stringify([kind, namespace, name]) : "list";
    const createView = (signal: AbortSignal) => {
      if (!name) return createObjectList(signal, cluster, () => route().kind);
      return withResource(signal, cluster, kind, (pageLifetime, resource) =>
        createObjectPage(pageLifetime, { cluster, resource, namespace, name }),
      );
    };
    return (
      <div key={key} class="stack">
        {outlet.render(key, createView)}
      </div>
    );
  };
}

// The page of one object: its header with the actions, and the selected view.

import { needsRole } from "../api/roles";
import { Fragment, type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { clusterLink, currentRoute, kindLink, objectLink, setTitle } from "../core/router";
import { type Resource, kindId } from "../kubernetes/resources";
import { fieldSelector } from "../kubernetes/selectors";
import { objectStatus } from "../kubernetes/status";
import type { KubeObject, Pod, Workload } from "../kubernetes/types";
import { objectKey, watchResource } from "../kubernetes/watch";
import { createPodTerminal } from "../terminal/pod";
import { Button } from "../ui/controls";
import { Badge, Empty, Notice, whenLoaded } from "../ui/display";
import { openDeleteObjectDialog } from "./delete";
import { createSummary } from "./summary";
import { type Target, referenceTo } from "./target";
import { WorkloadActions } from "./workload-actions";
import { createYamlView } from "./yaml";

interface Address {
  cluster: string;
  resource: Resource;
  namespace?: string;
  name: string;
}

export function createObjectPage(lifetime: AbortSignal, { cluster, resource, namespace, name }: Address): View {
  const scope = resource.namespaced ? namespace : undefined;
  const query = { namespace: scope, fieldSelector: fieldSelector("metadata.name", name) };
  const source = watchResource<KubeObject>(lifetime, cluster, resource, query);
  // A deleted object stays on the page, so that an unsaved edit can be copied.
  let lastSeen: KubeObject | undefined;
  let content: View | undefined;

  return () => {
    setTitle(name, resource.kind, cluster);
    return whenLoaded(source, (found) => {
      // An aggregated API may ignore the selector.
      const current = found.find(({ metadata }) => metadata.name === name);
      lastSeen = current ?? lastSeen;
      const initial = lastSeen;
      if (!initial) return <NotFound cluster={cluster} resource={resource} name={name} />;
      content ??= createContent(lifetime, { cluster, resource, object: () => lastSeen ?? initial });
      return [!current && <Notice tone="warning">This {resource.kind} has been deleted.</Notice>, content()];
    });
  };
}

function NotFound({ cluster, resource, name }: Address) {
  const back = (
    <a class="button" href={kindLink(cluster, kindId(resource))}>
      View all {resource.plural}
    </a>
  );
  return (
    <div class="card">
      <Empty icon="alert" title={`${resource.kind} not found`} action={back}>
        There is no {resource.kind} named {name}. It may have been deleted.
      </Empty>
    </div>
  );
}

function createContent(lifetime: AbortSignal, target: Target): View {
  const { cluster, resource, object } = target;
  const kind = kindId(resource);
  const views = { overview: "Summary", yaml: "YAML", ...(kind === "Pod" && { shell: "Shell" }) };
  const outlet = new Outlet(lifetime);
  // Outlives the other views, so that an edit survives a look at them.
  let yaml: View | undefined;

  function shell(pod: Pod) {
    if (pod.status?.containerStatuses?.some(({ state }) => state?.running)) {
      return outlet.render(`shell/${pod.metadata.uid}`, (signal) => createPodTerminal(signal, cluster, pod));
    }
    outlet.clear();
    return (
      <div class="card">
        <Empty icon="terminal" title="No container is running">
          The shell opens when a container of this Pod runs.
        </Empty>
      </div>
    );
  }

  function render(view: string) {
    if (view === "shell") return shell(object() as Pod);
    if (view === "overview") {
      return outlet.render(`overview/${object().metadata.uid}`, (signal) => createSummary(signal, target));
    }
    outlet.clear();
    return (yaml ??= createYamlView(lifetime, target))();
  }

  return () => {
    const { metadata } = object();
    const view = Object.keys(views).find((id) => id === currentRoute().segments[6]) ?? "overview";
    const status = objectStatus(kind, object());
    return (
      <>
        <header class="row spread">
          <div>
            <p class="hint">
              <a href={kindLink(cluster, kind)}>{resource.kind}</a>
              {metadata.namespace && ` in ${metadata.namespace}`}
            </p>
            <div class="row">
              <h2 class="object-name">{metadata.name}</h2>
              {status && <Badge {...status} />}
            </div>
          </div>
          <div class="row">
            {kind === "Pod" && (
              <a class="button" href={clusterLink(cluster, "logs", { pod: objectKey(object()) })}>
                View logs
              </a>
            )}
            <WorkloadActions target={target as Target<Workload>} />
            {resource.verbs.includes("delete") && (
              <Button
                icon="trash"
                onclick={() => openDeleteObjectDialog(cluster, referenceTo(target))}
                {...needsRole("edit", cluster)}
              >
                Delete
              </Button>
            )}
          </div>
        </header>
        <nav class="tabs" aria-label="Object">
          {Object.entries(views).map(([id, title]) => (
            <a href={objectLink(cluster, kind, metadata, id)} aria-current={id === view && "page"}>
              {title}
            </a>
          ))}
        </nav>
        <div key={`${view}/${metadata.uid}`} class="stack">
          {render(view)}
        </div>
      </>
    );
  };
}

// The Summary view of an object: its status, the cards of its kind, its conditions and its Events.

import { type Child, Fragment, type View, h } from "../core/dom";
import { formatDate, toWords, withoutCliHints } from "../core/format";
import { objectLink } from "../core/router";
import { kindId } from "../kubernetes/resources";
import { fieldSelector, labelSelector } from "../kubernetes/selectors";
import { conditionsOf, containerStatuses, explainPod, newestFirst, podStatus } from "../kubernetes/status";
import type { KubeObject, Pod, Service, Workload } from "../kubernetes/types";
import { type ListQuery, objectKey, watch } from "../kubernetes/watch";
import { Card, Notice, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { createDataCard } from "./data";
import { createMetricsCards } from "./metrics";
import { createRevisionsCard, hasRevisions } from "./revisions";
import { EVENT_COLUMNS, createdColumn, podColumns } from "./tables";
import type { Target } from "./target";

const POD_CONTROLLERS = ["Deployment.apps", "StatefulSet.apps", "DaemonSet.apps", "ReplicaSet.apps", "Job.batch"];

export function createSummary(lifetime: AbortSignal, target: Target): View {
  const { cluster, resource, object } = target;
  const kind = kindId(resource);
  const { namespace, name, uid } = object().metadata;
  // The Events of a Node carry its name in place of its UID.
  const selector = [fieldSelector("involvedObject.kind", resource.kind), fieldSelector("involvedObject.name", name)];
  const events = watch(lifetime, cluster, "Event", { namespace, fieldSelector: selector.join(",") });
  const paging = { page: 0 };

  const cards: View[] = [];
  const podQuery = relatedPods(kind, object());
  if (podQuery) cards.push(createPodsCard(lifetime, cluster, podQuery));
  if (hasRevisions(kind)) cards.push(createRevisionsCard(lifetime, target as Target<Workload>));
  if (kind === "Secret" || kind === "ConfigMap") cards.push(createDataCard(lifetime, target));
  if (kind === "Pod") {
    cards.push(() => <Containers pod={object() as Pod} />, createMetricsCards(lifetime, target as Target<Pod>));
  }

  function podExplanation(pod: Pod) {
    const explanation = explainPod(pod, events.value);
    return explanation && <Notice tone={podStatus(pod).tone}>{explanation}</Notice>;
  }

  return () => (
    <>
      {kind === "Pod" && podExplanation(object() as Pod)}
      {cards.map((card) => card())}
      <Details cluster={cluster} object={object()} />
      <Conditions object={object()} />
      <Card title="Events">
        {whenLoaded(events, (all) => (
          <Table
            rows={newestFirst(all.filter(({ involvedObject }) => [uid, name].includes(involvedObject.uid ?? uid)))}
            rowKey={objectKey}
            paging={paging}
            columns={EVENT_COLUMNS}
            empty="No recent events."
          />
        ))}
      </Card>
    </>
  );
}

function relatedPods(kind: string, object: KubeObject): ListQuery | undefined {
  const { namespace, name } = object.metadata;
  if (kind === "Node") return { fieldSelector: fieldSelector("spec.nodeName", name) };
  let labels = "";
  if (kind === "Service") labels = labelSelector({ matchLabels: (object as Service).spec.selector });
  if (POD_CONTROLLERS.includes(kind)) labels = labelSelector((object as Workload).spec.selector ?? {});
  return labels ? { namespace, labelSelector: labels } : undefined;
}

function createPodsCard(lifetime: AbortSignal, cluster: string, query: ListQuery): View {
  const pods = watch(lifetime, cluster, "Pod", query);
  const events = watch(lifetime, cluster, "Event", { namespace: query.namespace });
  const paging = { page: 0 };
  return () => (
    <Card title="Pods">
      {whenLoaded(pods, (rows) => (
        <Table
          rows={rows}
          rowKey={objectKey}
          paging={paging}
          columns={{ ...podColumns(cluster, events.value), Created: createdColumn }}
          empty="No Pods."
        />
      ))}
    </Card>
  );
}

function Containers({ pod }: { pod: Pod }) {
  const statusOf = (container: { name: string }) => containerStatuses(pod).find(({ name }) => name === container.name);
  return (
    <Card title="Containers">
      <Table
        rows={[...(pod.spec.initContainers ?? []), ...pod.spec.containers]}
        columns={{
          Container: ({ name }) => <strong>{name}</strong>,
          Image: ({ image }) => <code>{image}</code>,
          State: (container) => {
            const { running, waiting, terminated } = statusOf(container)?.state ?? {};
            if (terminated) return `Exited with code ${terminated.exitCode}`;
            return running ? "Running" : (waiting?.reason ?? "Waiting");
          },
          Restarts: (container) => statusOf(container)?.restartCount ?? 0,
        }}
      />
    </Card>
  );
}

/** Shows the plain fields of the status. Annotations are left to the YAML, because they can repeat a Secret's values. */
function Details({ cluster, object }: { cluster: string; object: KubeObject & { status?: object } }) {
  const { namespace, creationTimestamp, ownerReferences = [], labels = {} } = object.metadata;
  const owners = ownerReferences.map((owner) => (
    <p>
      <a href={objectLink(cluster, kindId(owner), { namespace, name: owner.name })}>
        {owner.kind} {owner.name}
      </a>
    </p>
  ));
  const entries: [string, Child][] = Object.entries(object.status ?? {})
    .filter(([, value]) => typeof value !== "object")
    .map(([field, value]) => [toWords(field), String(value)]);
  if (creationTimestamp) entries.push(["Created", formatDate(creationTimestamp)]);
  if (owners.length > 0) entries.push(["Owner", owners]);
  const labelList = Object.entries(labels).map(([key, value]) => <code class="label">{`${key}=${value}`}</code>);
  return (
    <Card title="Details">
      <dl class="card-body details">
        {entries.map(([term, value]) => (
          <div>
            <dt class="hint">{term}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      {labelList.length > 0 && (
        <div class="card-body row" role="group" aria-label="Labels">
          {labelList}
        </div>
      )}
    </Card>
  );
}

function Conditions({ object }: { object: KubeObject }) {
  const conditions = conditionsOf(object);
  return (
    conditions.length > 0 && (
      <Card title="Conditions">
        <Table
          rows={conditions}
          columns={{
            Condition: ({ type }) => <strong>{type}</strong>,
            Status: ({ status }) => status,
            Reason: ({ reason }) => reason,
            Message: ({ message = "" }) => withoutCliHints(message),
          }}
        />
      </Card>
    )
  );
}

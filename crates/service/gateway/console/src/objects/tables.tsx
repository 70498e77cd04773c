// The links, columns and tables that several pages use to list objects.

import { type Child, h } from "../core/dom";
import { withoutCliHints } from "../core/format";
import { objectLink } from "../core/router";
import { kindId } from "../kubernetes/resources";
import { containerStatuses, eventTime, explainPod, podStatus } from "../kubernetes/status";
import type { KubeEvent, KubeObject, Pod } from "../kubernetes/types";
import { Age, Badge } from "../ui/display";

export type Columns<T> = Record<string, (object: T) => Child>;

export function ObjectName({ cluster, kind, object }: { cluster: string; kind: string; object: KubeObject }) {
  const { namespace, name } = object.metadata;
  return (
    <p>
      {namespace && <span class="muted">{namespace}/</span>}
      <a href={objectLink(cluster, kind, object.metadata)}>{name}</a>
    </p>
  );
}

export function createdColumn({ metadata }: KubeObject) {
  return metadata.creationTimestamp && <Age time={metadata.creationTimestamp} />;
}

export function podColumns(cluster: string, events: KubeEvent[] | undefined): Columns<Pod> {
  return {
    Name: (pod) => [
      <ObjectName cluster={cluster} kind="Pod" object={pod} />,
      <p class={`explanation ${podStatus(pod).tone}`}>{explainPod(pod, events)}</p>,
    ],
    Status: (pod) => <Badge {...podStatus(pod)} />,
    Ready: ({ spec, status }) =>
      `${status?.containerStatuses?.filter(({ ready }) => ready).length ?? 0}/${spec.containers.length}`,
    Restarts: (pod) => containerStatuses(pod).reduce((sum, { restartCount }) => sum + restartCount, 0),
    Node: ({ spec }) => spec.nodeName,
  };
}

export function eventObjectColumn(cluster: string, { involvedObject, metadata }: KubeEvent) {
  const { kind, name = "", namespace } = involvedObject;
  return [
    kind && name ? (
      <a href={objectLink(cluster, kindId(involvedObject), { namespace, name })}>{name}</a>
    ) : (
      <strong>{name}</strong>
    ),
    <p class="hint">
      {kind} · {metadata.namespace}
    </p>,
  ];
}

export const EVENT_COLUMNS: Columns<KubeEvent> = {
  Reason: ({ type, reason = "Unknown" }) => <Badge label={reason} tone={type === "Warning" ? "warning" : "neutral"} />,
  Message: ({ message = "", count = 1 }) => [
    withoutCliHints(message),
    count > 1 && <span class="muted"> ({count} times)</span>,
  ],
  "Last seen": (event) => <Age time={eventTime(event)} />,
};

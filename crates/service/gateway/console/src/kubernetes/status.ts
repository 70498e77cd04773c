// Summarizes the state of Kubernetes objects and explains why a Pod is not running.

import { sentence } from "../core/format";
import type { Condition, ContainerStatus, KubeEvent, KubeNode, KubeObject, Pod, Workload } from "./types";

export interface Status {
  label: string;
  tone: "good" | "warning" | "bad" | "neutral";
}

/** A custom resource may have any type in the fields of its status. */
type AnyObject = KubeObject & { status?: { phase?: unknown; conditions?: unknown } };

/** The waiting reasons of a container that is starting normally. */
const STARTING_REASONS = ["ContainerCreating", "PodInitializing"];

const WORKLOAD_KIND = /^(Deployment|ReplicaSet|StatefulSet|DaemonSet|Job|CronJob)\.(apps|batch)$/;
/** The conditions that kinds commonly use for their overall state. */
const SUMMARY_CONDITIONS = ["Ready", "Available", "Established", "Programmed"];

export function findCondition(object: { status?: { conditions?: Condition[] } }, type: string): Condition | undefined {
  return object.status?.conditions?.find((condition) => condition.type === type);
}

/** Reads the conditions of any kind. */
export function conditionsOf({ status }: AnyObject): Condition[] {
  const items: unknown[] = Array.isArray(status?.conditions) ? status.conditions : [];
  return items.map((item) => {
    const text = (field: string) => {
      const value: unknown = Reflect.get(Object(item), field);
      return typeof value === "string" ? value : "";
    };
    return { type: text("type"), status: text("status"), reason: text("reason"), message: text("message") };
  });
}

export function containerStatuses({ status }: Pod): ContainerStatus[] {
  return [...(status?.initContainerStatuses ?? []), ...(status?.containerStatuses ?? [])];
}

export function isFinished({ status }: Pod): boolean {
  return status?.phase === "Succeeded" || status?.phase === "Failed";
}

export function eventTime(event: KubeEvent): string {
  return event.series?.lastObservedTime ?? event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
}

/** Sorts Events by time. Timestamps have a resolution of one second, so resource versions break ties. */
export function newestFirst(events: KubeEvent[]): KubeEvent[] {
  const version = (event: KubeEvent) => Number(event.metadata.resourceVersion);
  return events.toSorted((a, b) => Date.parse(eventTime(b)) - Date.parse(eventTime(a)) || version(b) - version(a));
}

/** The index of each list of Events, so that explaining many Pods reads the list once. */
const eventIndexes = new WeakMap<KubeEvent[], Map<string | undefined, KubeEvent[]>>();

function eventsOf({ metadata }: KubeObject, events: KubeEvent[]): KubeEvent[] {
  let index = eventIndexes.get(events);
  if (!index) {
    index = new Map();
    for (const event of events) {
      const group = index.get(event.involvedObject.uid) ?? [];
      group.push(event);
      index.set(event.involvedObject.uid, group);
    }
    eventIndexes.set(events, index);
  }
  return index.get(metadata.uid) ?? [];
}

function containerFailure(pod: Pod): { reason: string; message: string } | undefined {
  for (const { name, state, lastState } of containerStatuses(pod)) {
    const { waiting, terminated } = state ?? {};
    if (waiting?.reason === "CrashLoopBackOff" && lastState?.terminated) {
      const { exitCode } = lastState.terminated;
      return { reason: waiting.reason, message: `Container ${name} exited with code ${exitCode} and will restart` };
    }
    if (waiting?.reason && !STARTING_REASONS.includes(waiting.reason)) {
      return { reason: waiting.reason, message: `Container ${name}: ${waiting.message ?? waiting.reason}` };
    }
    if (terminated?.exitCode) {
      return {
        reason: terminated.reason ?? "Error",
        message: `Container ${name} exited with code ${terminated.exitCode}`,
      };
    }
  }
  return undefined;
}

export function podStatus(pod: Pod): Status {
  const phase = pod.status?.phase ?? "Pending";
  if (pod.metadata.deletionTimestamp) return { label: "Terminating", tone: "neutral" };
  if (phase === "Succeeded") return { label: "Completed", tone: "neutral" };
  const failure = containerFailure(pod);
  if (failure || phase === "Failed") return { label: pod.status?.reason ?? failure?.reason ?? phase, tone: "bad" };
  return { label: phase, tone: findCondition(pod, "Ready")?.status === "True" ? "good" : "warning" };
}

/** Explains a Pod that is Pending or failing. Returns undefined for any other Pod. */
export function explainPod(pod: Pod, allEvents?: KubeEvent[]): string | undefined {
  const { label, tone } = podStatus(pod);
  if (tone === "bad") return sentence(pod.status?.message ?? containerFailure(pod)?.message ?? "The Pod failed");
  if (label !== "Pending") return undefined;

  const events = allEvents ? newestFirst(eventsOf(pod, allEvents)) : [];
  if (pod.spec.nodeName) {
    const init = pod.status?.initContainerStatuses?.find(({ state, ready }) => state?.running && !ready);
    if (init) return `Waiting for init container ${init.name} to finish.`;
    const cause = events.find(({ reason }) => /^(Pull|Failed(?!Scheduling))/.test(reason ?? ""));
    return sentence(cause?.message ?? `Starting on node ${pod.spec.nodeName}`);
  }

  const gates = pod.spec.schedulingGates?.map((gate) => gate.name).join(", ");
  if (gates) return `Waiting for these scheduling gates to be removed: ${gates}.`;
  // At zero nodes the scheduler reports only that there are none, so the scaler's Event is more useful.
  const scaling = events.find(({ reason }) => reason === "TriggeredScaleUp" || reason === "NotTriggerScaleUp");
  if (scaling?.reason === "TriggeredScaleUp") return "A node is starting for this Pod.";
  if (scaling?.message) return sentence(scaling.message.replace("pod didn't trigger scale-up", "No node can be added"));
  return sentence(findCondition(pod, "PodScheduled")?.message ?? "Waiting for the scheduler");
}

export function nodeStatus(node: KubeNode): Status {
  if (node.spec?.unschedulable) return { label: "Cordoned", tone: "neutral" };
  const ready = findCondition(node, "Ready")?.status === "True";
  return ready ? { label: "Ready", tone: "good" } : { label: "Not ready", tone: "warning" };
}

export function workloadStatus(kind: string, workload: Workload): Status {
  const { metadata, spec, status } = workload;
  if (metadata.deletionTimestamp) return { label: "Terminating", tone: "neutral" };
  if (spec.suspend) return { label: "Suspended", tone: "neutral" };
  if (spec.schedule) return { label: "Scheduled", tone: "neutral" };
  if (kind === "Job") {
    if (findCondition(workload, "Failed")?.status === "True") return { label: "Failed", tone: "bad" };
    if (findCondition(workload, "Complete")?.status === "True") return { label: "Completed", tone: "neutral" };
    return { label: "Active", tone: "good" };
  }
  const ready = status?.readyReplicas ?? status?.numberReady ?? 0;
  const desired = spec.replicas ?? status?.desiredNumberScheduled ?? 0;
  if (desired === 0) return { label: "No Pods", tone: "neutral" };
  const label = `${ready}/${desired} ready`;
  if (findCondition(workload, "Progressing")?.status === "False") return { label: `Stalled, ${label}`, tone: "bad" };
  const hasOldPods = kind === "Deployment" && (status?.updatedReplicas ?? 0) < (status?.replicas ?? 0);
  if (hasOldPods) return { label: `Updating, ${label}`, tone: "warning" };
  return { label, tone: ready >= desired ? "good" : "warning" };
}

/** Summarizes an object of any kind. `kindId` includes the API group. */
export function objectStatus(kindId: string, object: AnyObject): Status | undefined {
  if (kindId === "Pod") return podStatus(object as Pod);
  if (kindId === "Node") return nodeStatus(object as KubeNode);
  const workloadKind = WORKLOAD_KIND.exec(kindId)?.[1];
  if (workloadKind) return workloadStatus(workloadKind, object as Workload);
  if (object.metadata.deletionTimestamp) return { label: "Terminating", tone: "neutral" };
  const summary = conditionsOf(object).find(({ type }) => SUMMARY_CONDITIONS.includes(type));
  if (summary?.status === "True") return { label: summary.type, tone: "good" };
  if (summary) return { label: summary.reason || `Not ${summary.type.toLowerCase()}`, tone: "warning" };
  const phase = object.status?.phase;
  if (typeof phase !== "string") return undefined;
  return { label: phase, tone: ["Active", "Bound"].includes(phase) ? "good" : "neutral" };
}

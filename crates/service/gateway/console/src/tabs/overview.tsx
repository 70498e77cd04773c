// The Overview tab: totals, public addresses, Pods that are not running, the node chart and the current nodes.

import { clusterState } from "../api/account";
import { gateway } from "../api/gateway";
import { Fragment, type View, h } from "../core/dom";
import { formatNumber, formatQuantity } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink } from "../core/router";
import { explainPod, isFinished, nodeStatus } from "../kubernetes/status";
import type { KubeEvent, KubeNode, Pod } from "../kubernetes/types";
import { objectKey, watch } from "../kubernetes/watch";
import { Age, Badge, Card, Notice, Stat, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { Addresses, SleepNotice, SuspensionNotice } from "./addresses";
import { createNodeChart } from "./node-chart";
import type { Tab, TabContext } from "./tab";

const MAX_LISTED_PODS = 3;

export const overviewTab: Tab = { id: "overview", title: "Overview", availableWhenStopped: true, create };

function create({ lifetime, account, name, cluster }: TabContext): View {
  const history = new Poller(lifetime, (signal) => gateway.getNodeHistory(name, signal));
  const chart = createNodeChart(history);
  if (clusterState(cluster()) === "Stopped") {
    return () => [<Notice tone="neutral">This cluster is stopped. Its objects and volumes are kept.</Notice>, chart()];
  }
  const nodes = watch(lifetime, name, "Node");
  const pods = watch(lifetime, name, "Pod");
  const events = watch(lifetime, name, "Event");
  const ingresses = watch(lifetime, name, "Ingress");
  const countPods = (phase: string) => pods.value?.filter(({ status }) => status?.phase === phase).length;

  return () => (
    <>
      <SleepNotice account={account} cluster={cluster()} />
      <SuspensionNotice cluster={cluster()} />
      {pods.value?.length === 0 && (
        <Card
          title="Run a workload"
          description="Apply a manifest here, or download a kubeconfig and use kubectl or Helm."
          actions={
            <a class="button" href={clusterLink(name, "apply")}>
              Apply a manifest
            </a>
          }
        />
      )}
      <div class="card stats">
        <Stat label="Nodes" value={nodes.value?.length} />
        <Stat label="Running Pods" value={countPods("Running")} />
        <Stat label="Pending Pods" value={countPods("Pending")} />
        <Stat
          label="Node-minutes used"
          value={history.value && formatNumber(history.value.nodeSeconds / 60)}
          unit="in total"
        />
      </div>
      {!cluster().status?.sleep && <WaitingPods cluster={name} pods={pods.value ?? []} events={events.value} />}
      <Addresses cluster={cluster()} ingresses={ingresses.value ?? []} />
      {chart()}
      <Card title="Nodes">
        {whenLoaded(nodes, (rows) => (
          <NodeTable nodes={rows} pods={pods.value} />
        ))}
      </Card>
    </>
  );
}

function WaitingPods({ cluster, pods, events }: { cluster: string; pods: Pod[]; events?: KubeEvent[] }) {
  const waiting = pods.filter((pod) => !isFinished(pod) && explainPod(pod));
  return (
    waiting.length > 0 && (
      <Notice tone="warning">
        {waiting.slice(0, MAX_LISTED_PODS).map((pod) => (
          <p>
            <strong>{pod.metadata.name} is not running.</strong> {explainPod(pod, events)}
          </p>
        ))}
        {waiting.length > MAX_LISTED_PODS && (
          <a href={clusterLink(cluster, "workloads")}>View {waiting.length - MAX_LISTED_PODS} more</a>
        )}
      </Notice>
    )
  );
}

function NodeTable({ nodes, pods }: { nodes: KubeNode[]; pods?: Pod[] }) {
  return (
    <Table
      rows={nodes}
      rowKey={objectKey}
      empty="Scaled to zero. A node starts when a Pod needs one."
      columns={{
        Name: ({ metadata }) => <strong>{metadata.name}</strong>,
        Status: (node) => <Badge {...nodeStatus(node)} />,
        CPUs: ({ status }) => status?.capacity?.cpu,
        Memory: ({ status }) => formatQuantity(status?.capacity?.memory),
        Pods: ({ metadata }) => pods?.filter((pod) => pod.spec.nodeName === metadata.name && !isFinished(pod)).length,
        Started: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
      }}
    />
  );
}

// The Overview tab: apps, totals, public addresses, Pods that are not running, the node chart and the current nodes.

import { clusterState } from "../api/account";
import { type Cluster, gateway } from "../api/gateway";
import type { Problem } from "../api/health";
import { handleOf } from "../api/names";
import { createAppList } from "../apps/list";
import { Fragment, type View, h } from "../core/dom";
import { formatNumber, formatQuantity, plural } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink, deployLink, objectLink } from "../core/router";
import { HTTP_ROUTE, ROUTE_GATEWAY } from "../kubernetes/http-routes";
import { explainPod, findCondition, isFinished, nodeStatus, podStatus } from "../kubernetes/status";
import type { Gateway, HttpRoute, KubeEvent, KubeNode, Pod } from "../kubernetes/types";
import { objectKey, watch, watchIfServed } from "../kubernetes/watch";
import { ObjectName } from "../objects/tables";
import { ProblemNotice } from "../pages/problems";
import { Age, Badge, Card, Notice, Stat, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { Addresses, SleepNotice, SuspensionNotice } from "./addresses";
import { createNodeChart } from "./node-chart";
import type { Tab, TabContext } from "./tab";
import { Volumes } from "./volumes";

const MAX_LISTED_CAUSES = 3;
const PROVIDER_LABEL = "socialweb.computer/provider";

/** The other notices explain failing Pods and a failed wake. */
const isShownNowhereElse = ({ reason, pod }: Problem) => !pod && reason !== "WakeFailed";

export const overviewTab: Tab = { id: "overview", title: "Overview", availableWhenStopped: true, create };

function create({ lifetime, account, name, cluster, problems }: TabContext): View {
  const history = new Poller(lifetime, (signal) => gateway.getNodeHistory(name, signal));
  const chart = createNodeChart(history);
  if (clusterState(cluster()) === "Stopped") {
    return () => [
      <Notice tone="neutral">This cluster is stopped. Its objects and volumes are kept.</Notice>,
      chart(),
      <Volumes cluster={cluster()} />,
    ];
  }
  const appList = createAppList(lifetime, account, name);
  const nodes = watch(lifetime, name, "Node");
  const pods = watch(lifetime, name, "Pod");
  const events = watch(lifetime, name, "Event");
  const ingresses = watch(lifetime, name, "Ingress");
  const routes = watchIfServed<HttpRoute>(lifetime, name, HTTP_ROUTE);
  const gateways = watchIfServed<Gateway>(lifetime, name, ROUTE_GATEWAY);
  // A Pod whose container keeps crashing has the phase Running, but another label.
  const countPods = (label: string) => pods.value?.filter((pod) => podStatus(pod).label === label).length;

  return () => (
    <>
      <ProblemNotice cluster={name} problems={problems().filter(isShownNowhereElse)} />
      <SleepNotice account={account} cluster={cluster()} />
      <SuspensionNotice cluster={cluster()} />
      <CostNotice cluster={cluster()} />
      {pods.value?.length === 0 && (
        <Card
          title="Run a workload"
          description="Deploy an image or apply a manifest here, or download a kubeconfig and use kubectl or Helm."
          actions={[
            <a class="button" href={deployLink({ cluster: name })}>
              Deploy an image
            </a>,
            <a class="button" href={clusterLink(name, "apply")}>
              Apply a manifest
            </a>,
          ]}
        />
      )}
      {appList()}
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
      <Addresses
        cluster={cluster()}
        ingresses={ingresses.value ?? []}
        routes={routes.value ?? []}
        gateways={gateways.value ?? []}
      />
      {chart()}
      <Card title="Nodes">
        {whenLoaded(nodes, (rows) => (
          <NodeTable cluster={cluster()} nodes={rows} pods={pods.value} />
        ))}
      </Card>
      <Volumes cluster={cluster()} />
    </>
  );
}

function CostNotice({ cluster }: { cluster: Cluster }) {
  const cost = findCondition(cluster, "CloudCost");
  return cost && <Notice tone="neutral">The cloud nodes cost {cost.message}.</Notice>;
}

/** Shows one entry for the Pods of a controller that have the same status. */
function WaitingPods({ cluster, pods, events }: { cluster: string; pods: Pod[]; events?: KubeEvent[] }) {
  const groups = new Map<string, { pod: Pod; count: number }>();
  for (const pod of pods) {
    const { label, tone } = podStatus(pod);
    if (isFinished(pod) || (tone !== "bad" && label !== "Pending")) continue;
    const key = `${pod.metadata.ownerReferences?.[0]?.uid ?? pod.metadata.uid}/${label}`;
    const group = groups.get(key) ?? { pod, count: 0 };
    group.count += 1;
    groups.set(key, group);
  }
  return (
    groups.size > 0 && (
      <Notice tone="warning">
        {[...groups.values()].slice(0, MAX_LISTED_CAUSES).map(({ pod, count }) => (
          <p>
            <strong>
              <a href={objectLink(cluster, "Pod", pod.metadata)}>{pod.metadata.name}</a>
              {count > 1 ? ` and ${plural(count - 1, "other Pod")} are` : " is"} not running.
            </strong>{" "}
            {explainPod(pod, events)}
          </p>
        ))}
        {groups.size > MAX_LISTED_CAUSES && (
          <a href={clusterLink(cluster, "workloads")}>View {formatNumber(groups.size - MAX_LISTED_CAUSES)} more</a>
        )}
      </Notice>
    )
  );
}

function NodeProvider({ cluster, node }: { cluster: Cluster; node: KubeNode }) {
  const provider = node.metadata.labels?.[PROVIDER_LABEL];
  if (provider !== "market") return provider === "cloud" ? "Cloud" : "Local";
  // The status has only the latest rentals.
  const rental = cluster.status?.rentals?.findLast((entry) => entry.node === node.metadata.name);
  const bidder = rental?.winner && handleOf(rental.winner);
  const bids = rental?.bids?.filter(({ result }) => result !== "Declined");
  return (
    <>
      <a href={clusterLink(cluster.metadata.name, "market")}>{bidder ? `Rented from ${bidder}` : "Rented"}</a>
      {bids && <p class="hint">{plural(bids.length, "bid")}</p>}
    </>
  );
}

function NodeTable({ cluster, nodes, pods }: { cluster: Cluster; nodes: KubeNode[]; pods?: Pod[] }) {
  return (
    <Table
      rows={nodes}
      rowKey={objectKey}
      empty="Scaled to zero. A node starts when a Pod needs one."
      columns={{
        Name: (node) => <ObjectName cluster={cluster.metadata.name} kind="Node" object={node} />,
        Status: (node) => <Badge {...nodeStatus(node)} />,
        Provider: (node) => <NodeProvider cluster={cluster} node={node} />,
        CPUs: ({ status }) => status?.capacity?.cpu,
        Memory: ({ status }) => formatQuantity(status?.capacity?.memory),
        Pods: ({ metadata }) => pods?.filter((pod) => pod.spec.nodeName === metadata.name && !isFinished(pod)).length,
        Started: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
      }}
    />
  );
}

// The addresses of a cluster, and the notice that explains why it is asleep or awake.

import { isPrivate, listsHost } from "../api/access";
import type { Account } from "../api/account";
import { type Cluster, gateway } from "../api/gateway";
import { needsRole } from "../api/roles";
import { h } from "../core/dom";
import { sentence } from "../core/format";
import { objectLink } from "../core/router";
import { HTTP_ROUTE, type RouteHost, routeHosts } from "../kubernetes/http-routes";
import { findCondition } from "../kubernetes/status";
import type { Gateway, HttpRoute, Ingress, KubeObject } from "../kubernetes/types";
import { objectKey } from "../kubernetes/watch";
import { Button } from "../ui/controls";
import { Card, Notice, WebAddress } from "../ui/display";
import { Table } from "../ui/table";
import { toastError } from "../ui/toast";

/** The notice's heading for each reason of the Cluster's `Asleep` condition. Other reasons need no notice. */
const SLEEP_HEADINGS: Partial<Record<string, string>> = {
  Idle: "This cluster is asleep.",
  Requested: "This cluster is asleep.",
  Waking: "This cluster is waking.",
  WakeFailed: "This cluster could not wake.",
  KeptAwake: "This cluster cannot sleep yet.",
};

/** The first label of a cluster's subdomain, on this server or on another one. */
const CLUSTER_LABEL = /-[\da-f]{8}(-[\da-f]{16})?$/;

export function SleepNotice({ account, cluster }: { account: Account; cluster: Cluster }) {
  const { reason = "", message = "" } = findCondition(cluster, "Asleep") ?? {};
  const heading = SLEEP_HEADINGS[reason];
  if (!heading) return null;
  const isAsleep = cluster.status?.sleep?.phase === "Asleep";
  const wake = () => gateway.wakeCluster(cluster.metadata.name).then(() => account.refresh(), toastError);
  return (
    <Notice tone={reason === "WakeFailed" ? "warning" : "neutral"}>
      <div class="row spread">
        <p>
          <strong>{heading}</strong> {isAsleep ? "A request or a workload change wakes it." : sentence(message)}
        </p>
        {isAsleep && (
          <Button icon="play" onclick={() => void wake()} {...needsRole("edit", cluster.metadata.name)}>
            Wake
          </Button>
        )}
      </div>
    </Notice>
  );
}

/** The saved size of a suspended cluster, and the description of its last wake. */
export function SuspensionNotice({ cluster }: { cluster: Cluster }) {
  if (cluster.spec?.sleep?.mode !== "suspend") return null;
  const messages = ["NodesSuspended", "LastWake"].flatMap((type) => findCondition(cluster, type)?.message ?? []);
  return (
    <Notice tone="neutral">
      <strong>Sleep mode: suspend.</strong> {messages.map(sentence).join(" ")}
    </Notice>
  );
}

interface AddressesProps {
  cluster: Cluster;
  ingresses: Ingress[];
  routes: HttpRoute[];
  gateways: Gateway[];
}

/** Lists the hosts of the served Ingresses and HTTPRoutes, and the ports of the LoadBalancer Services. */
export function Addresses({ cluster, ingresses, routes, gateways }: AddressesProps) {
  if (!cluster.status?.ingressUrl) return null;
  const base = new URL(cluster.status.ingressUrl);
  const served = ingresses.filter(({ status }) => status?.loadBalancer?.ingress?.[0]?.hostname === base.hostname);
  const sites = (kind: string, object: KubeObject, hosts: RouteHost[]) =>
    origins(cluster, hosts, base).map((origin) => ({
      address: <WebAddress url={origin} />,
      target: (
        <a
          href={objectLink(cluster.metadata.name, kind, object.metadata)}
        >{`${kind.split(".")[0]} ${objectKey(object)}`}</a>
      ),
    }));
  const siteRows = [
    ...served.flatMap((ingress) => sites("Ingress.networking.k8s.io", ingress, ingressHosts(ingress, base.hostname))),
    ...routes.flatMap((route) => sites(HTTP_ROUTE, route, routeHosts(route, gateways))),
  ];
  const portRows = (cluster.status.loadBalancers ?? []).map(({ namespace, service, servicePort, port }) => ({
    address: <code>{`${base.hostname}:${port}`}</code>,
    target: `Service ${namespace}/${service}, port ${servicePort}`,
  }));
  return (
    <Card
      title={isPrivate(cluster) ? "Addresses" : "Public addresses"}
      description={isPrivate(cluster) ? "The URLs need a sign-in. A listed port admits all clients." : undefined}
    >
      <Table
        rows={[...siteRows, ...portRows]}
        columns={{ Address: ({ address }) => address, Target: ({ target }) => target }}
        empty={`Create an Ingress or an HTTPRoute to serve ${base.origin} and its subdomains.`}
      />
    </Card>
  );
}

/** Returns the name at which a cluster serves a host. A copy serves its source's hosts below its own subdomain. */
function servedName(cluster: Cluster, host: string, subdomain: string): string {
  if (cluster.metadata.annotations?.["socialweb.computer/copy"] !== "true" || listsHost(cluster, host)) return host;
  const labels = host.split(".");
  const clusterIndex = labels.findLastIndex((label) => CLUSTER_LABEL.test(label));
  return [...(clusterIndex < 0 ? labels : labels.slice(0, clusterIndex)), subdomain].join(".");
}

function ingressHosts({ spec: { rules = [{}], tls = [] } }: Ingress, subdomain: string): RouteHost[] {
  return rules.map(({ host }) => ({ host, isHttps: tls.some(({ hosts }) => hosts?.includes(host ?? subdomain)) }));
}

/** Returns one origin for each host, with HTTPS if any of its entries has that. */
function origins(cluster: Cluster, hosts: RouteHost[], base: URL): string[] {
  const protocols = new Map<string, string>();
  for (const { host = base.hostname, isHttps } of hosts) {
    const name = servedName(cluster, host, base.hostname);
    // The certificate of a copy's source does not cover the new name.
    if (isHttps && name === host) protocols.set(name, "https:");
    else if (!protocols.has(name)) protocols.set(name, base.protocol);
  }
  return [...protocols].map(([name, protocol]) => `${protocol}//${name}${base.port && `:${base.port}`}`);
}

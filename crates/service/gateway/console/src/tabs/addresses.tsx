// The public addresses of a cluster, and the notice that explains why it is asleep or awake.

import type { Account } from "../api/account";
import { type Cluster, gateway } from "../api/gateway";
import { h } from "../core/dom";
import { sentence } from "../core/format";
import { findCondition } from "../kubernetes/status";
import type { Ingress } from "../kubernetes/types";
import { objectKey } from "../kubernetes/watch";
import { Button } from "../ui/controls";
import { Card, Notice } from "../ui/display";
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
          <Button icon="play" onclick={() => void wake()}>
            Wake
          </Button>
        )}
      </div>
    </Notice>
  );
}

/** The state of a cluster in the sleep mode `suspend`: its saved size, and the duration of its last wake. */
export function SuspensionNotice({ cluster }: { cluster: Cluster }) {
  if (cluster.spec?.sleep?.mode !== "suspend") return null;
  const messages = ["NodesSuspended", "LastWake"].flatMap((type) => findCondition(cluster, type)?.message ?? []);
  return (
    <Notice tone="neutral">
      <strong>Sleep mode: suspend.</strong> {messages.map(sentence).join(" ")}
    </Notice>
  );
}

/** Lists the hosts of the served Ingresses, and the ports of the LoadBalancer Services. */
export function Addresses({ cluster, ingresses }: { cluster: Cluster; ingresses: Ingress[] }) {
  if (!cluster.status?.ingressUrl) return null;
  const base = new URL(cluster.status.ingressUrl);
  const served = ingresses.filter(({ status }) => status?.loadBalancer?.ingress?.[0]?.hostname === base.hostname);
  const siteRows = served.flatMap((ingress) =>
    origins(cluster, ingress, base).map((origin) => ({
      address: siteLink(origin),
      target: `Ingress ${objectKey(ingress)}`,
    })),
  );
  const portRows = (cluster.status.loadBalancers ?? []).map(({ namespace, service, servicePort, port }) => ({
    address: <code>{`${base.hostname}:${port}`}</code>,
    target: `Service ${namespace}/${service}, port ${servicePort}`,
  }));
  return (
    <Card title="Public addresses">
      <Table
        rows={[...siteRows, ...portRows]}
        columns={{ Address: ({ address }) => address, Target: ({ target }) => target }}
        empty={`Create an Ingress to serve ${base.origin} and its subdomains.`}
      />
    </Card>
  );
}

/** Returns the name at which a cluster serves a host. A copy serves its source's hosts below its own subdomain. */
function servedName({ metadata: { annotations = {} } }: Cluster, host: string, subdomain: string): string {
  const owned = ["ingress-hosts", "verified-hosts"].flatMap((name) => annotations[`socialweb.computer/${name}`]?.split(",") ?? []);
  const isOwned = owned.some((pattern) => [host, host.replace(/^[^.]*/, "*")].includes(pattern.trim()));
  if (annotations["socialweb.computer/copy"] !== "true" || isOwned) return host;
  const labels = host.split(".");
  const clusterIndex = labels.findLastIndex((label) => CLUSTER_LABEL.test(label));
  return [...(clusterIndex < 0 ? labels : labels.slice(0, clusterIndex)), subdomain].join(".");
}

function origins(cluster: Cluster, { spec }: Ingress, base: URL): string[] {
  const hosts = spec.rules?.map(({ host = base.hostname }) => servedName(cluster, host, base.hostname)) ?? [base.hostname];
  return [...new Set(hosts)].map((host) => {
    const protocol = spec.tls?.some((tls) => tls.hosts?.includes(host)) ? "https:" : base.protocol;
    return `${protocol}//${host}${base.port && `:${base.port}`}`;
  });
}

function siteLink(origin: string) {
  if (origin.includes("*")) return <code>{origin}</code>;
  return (
    <a href={origin} target="_blank" rel="noreferrer">
      {origin}
    </a>
  );
}

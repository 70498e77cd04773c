// The Workloads tab: Pods, their controllers, Services, Ingresses and volume claims.

import { needsRole } from "../api/roles";
import { Fragment, type View, h } from "../core/dom";
import { formatQuantity } from "../core/format";
import type { Poller } from "../core/poller";
import { clusterLink } from "../core/router";
import { kindId } from "../kubernetes/resources";
import { workloadStatus } from "../kubernetes/status";
import type { Ingress, KubeObject, Service, VolumeClaim, Workload } from "../kubernetes/types";
import { type Kind, RESOURCES, objectKey, watch } from "../kubernetes/watch";
import { openDeleteObjectDialog } from "../objects/delete";
import { type Columns, ObjectName, createdColumn, podColumns } from "../objects/tables";
import { IconButton, Search, bind, matches } from "../ui/controls";
import { Badge, Card, Empty, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { SleepNotice } from "./addresses";
import type { Tab, TabContext } from "./tab";

const CONTROLLER_KINDS = ["Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob"] as const;

/** Every cluster has these Services. They are hidden so that they are not deleted by accident. */
const BUILT_IN_SERVICES = ["default/kubernetes", "kube-system/kube-dns"];

const SERVICE_COLUMNS: Columns<Service> = {
  Type: ({ spec }) => spec.type,
  Address: ({ spec }) => <code>{spec.externalName ?? spec.clusterIP}</code>,
  Ports: ({ spec }) => spec.ports?.map(({ port, protocol = "TCP" }) => `${port}/${protocol}`).join(", "),
};

const INGRESS_COLUMNS: Columns<Ingress> = {
  Hosts: ({ spec }) => <code>{spec.rules?.map(({ host = "*" }) => host).join(", ") ?? "*"}</code>,
  Address: ({ status }) => <code>{status?.loadBalancer?.ingress?.[0]?.hostname}</code>,
};

const CLAIM_COLUMNS: Columns<VolumeClaim> = {
  Status: ({ metadata, status }) => {
    const label = metadata.deletionTimestamp ? "Terminating" : (status?.phase ?? "Pending");
    return <Badge label={label} tone={label === "Bound" ? "good" : "warning"} />;
  },
  Size: ({ spec }) => formatQuantity(spec.resources?.requests?.storage),
};

export const workloadsTab: Tab = { id: "workloads", title: "Workloads", create };

function create({ lifetime, account, name, cluster }: TabContext): View {
  const filter = { text: "" };
  const pods = watch(lifetime, name, "Pod");
  const events = watch(lifetime, name, "Event");
  const controllers = CONTROLLER_KINDS.map((kind) => ({ kind, source: watch(lifetime, name, kind) }));
  const services = watch(lifetime, name, "Service");
  const ingresses = watch(lifetime, name, "Ingress");
  const claims = watch(lifetime, name, "PersistentVolumeClaim");
  const pages: Partial<Record<Kind, { page: number }>> = {};

  /** Renders the table of one kind. Except for Pods, a kind without matching objects is hidden. */
  function section<T extends KubeObject>(kind: Kind, source: Poller<T[]>, columns: Columns<T>) {
    const hidden = kind === "Service" ? BUILT_IN_SERVICES : [];
    const isVisible = (key: string) => !hidden.includes(key) && matches(filter.text, key);
    const rows = source.value?.filter((object) => isVisible(objectKey(object))) ?? [];
    const failedToLoad = source.error && !source.value;
    if (kind !== "Pod" && rows.length === 0 && !failedToLoad) return null;
    return (
      <Card title={kind === "Ingress" ? "Ingresses" : `${kind}s`}>
        {whenLoaded(source, () => (
          <Table
            rows={rows}
            rowKey={objectKey}
            paging={(pages[kind] ??= { page: 0 })}
            columns={{
              Name: (object) => (
                <ObjectName cluster={name} kind={kindId({ ...RESOURCES[kind], kind })} object={object} />
              ),
              ...columns,
              Created: createdColumn,
            }}
            actions={(object) => <RowActions cluster={name} kind={kind} object={object} />}
            empty={filter.text ? "No Pods match the filter." : <NoPods cluster={name} />}
          />
        ))}
      </Card>
    );
  }

  return () => (
    <>
      <SleepNotice account={account} cluster={cluster()} />
      <div class="row">
        <Search label="Filter by name or namespace" {...bind(filter, "text")} />
      </div>
      {section("Pod", pods, podColumns(name, events.value))}
      {controllers.map(({ kind, source }) => section(kind, source, controllerColumns(kind)))}
      {section("Service", services, SERVICE_COLUMNS)}
      {section("Ingress", ingresses, INGRESS_COLUMNS)}
      {section("PersistentVolumeClaim", claims, CLAIM_COLUMNS)}
    </>
  );
}

export function NoPods({ cluster }: { cluster: string }) {
  return (
    <Empty
      icon="box"
      title="No Pods"
      action={
        <a class="button" href={clusterLink(cluster, "apply")}>
          Apply a manifest
        </a>
      }
    >
      Pods appear here as soon as you create them, in the console or with kubectl.
    </Empty>
  );
}

function controllerColumns(kind: Kind): Columns<Workload> {
  return {
    Status: (workload) => <Badge {...workloadStatus(kind, workload)} />,
    ...(kind === "CronJob" && { Schedule: ({ spec }: Workload) => <code>{spec.schedule}</code> }),
    Images: ({ spec }) => {
      const template = spec.template ?? spec.jobTemplate?.spec.template;
      return <code>{template?.spec.containers.map(({ image }) => image).join(", ")}</code>;
    },
  };
}

function RowActions({ cluster, kind, object }: { cluster: string; kind: Kind; object: KubeObject }) {
  const { name, namespace } = object.metadata;
  const confirmDelete = () =>
    openDeleteObjectDialog(cluster, { apiVersion: RESOURCES[kind].apiVersion, kind, namespace, name });
  return (
    <>
      {kind === "Pod" && (
        <a
          class="button quiet"
          href={clusterLink(cluster, "logs", { pod: objectKey(object) })}
          aria-label={`Logs of ${name}`}
        >
          Logs
        </a>
      )}
      <IconButton
        icon="trash"
        label={`Delete ${kind} ${name}`}
        onclick={confirmDelete}
        {...needsRole("edit", cluster)}
      />
    </>
  );
}

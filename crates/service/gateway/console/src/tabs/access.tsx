// The Access tab: the cluster's visitors, connection instructions and its kubeconfigs.

import { loginCommand } from "../api/account";
import { type Kubeconfig, gateway } from "../api/gateway";
import { Fragment, type View, h } from "../core/dom";
import { formatDate } from "../core/format";
import { Poller } from "../core/poller";
import { clusterLink } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button, Select } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Badge, Card, Empty, whenLoaded } from "../ui/display";
import { Snippet, saveFile } from "../ui/export";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";
import type { Tab, TabContext } from "./tab";
import { createVisitorCards } from "./visitors";

const TTL_SECONDS = { "In 1 hour": 3600, "In 8 hours": 28_800, "In 24 hours": 86_400, Never: 0 };
type Expiry = keyof typeof TTL_SECONDS;

/** Notifies an open Access tab of a new kubeconfig. */
const downloads = new EventTarget();

export const accessTab: Tab = { id: "access", title: "Access", availableWhenStopped: true, create };

export function openDownloadDialog(cluster: string): void {
  let expiry: Expiry = "In 8 hours";
  openDialog({
    title: "Download kubeconfig",
    description: `The file gives full access to ${cluster} until it expires, you revoke it or you sign out.`,
    fields: () => (
      <Select
        label="Expires"
        options={Object.keys(TTL_SECONDS) as Expiry[]}
        value={expiry}
        onChange={(value) => (expiry = value)}
      />
    ),
    submitLabel: "Download",
    submit: async () => {
      const { kubeconfig } = await gateway.getKubeconfig(cluster, TTL_SECONDS[expiry]);
      saveFile(`${cluster}.kubeconfig`, kubeconfig);
      downloads.dispatchEvent(new Event("download"));
      location.hash = clusterLink(cluster, "access");
    },
  });
}

function kubeconfigStatus({ revoked, noExpiry, notAfter }: Kubeconfig): Status {
  if (revoked) return { label: "Revoked", tone: "neutral" };
  if (!noExpiry && Date.parse(notAfter) < Date.now()) return { label: "Expired", tone: "neutral" };
  return { label: "Active", tone: "good" };
}

function isActive(kubeconfig: Kubeconfig): boolean {
  return kubeconfigStatus(kubeconfig).label === "Active";
}

function activeThenNewest(a: Kubeconfig, b: Kubeconfig): number {
  return Number(isActive(b)) - Number(isActive(a)) || (b.createdAt ?? "").localeCompare(a.createdAt ?? "");
}

function create(context: TabContext): View {
  const { lifetime, account, name, cluster } = context;
  const visitorCards = createVisitorCards(context);
  const list = new Poller(lifetime, (signal) => gateway.listKubeconfigs(name, signal));
  downloads.addEventListener("download", () => void list.refresh(), { signal: lifetime });

  const confirmRevoke = ({ serial }: Kubeconfig) =>
    openDialog({
      title: "Revoke this kubeconfig?",
      description:
        "Its certificate stops working immediately, and its connections are closed. A kubeconfig created with --exec " +
        "gets a new certificate: to stop that, choose End other sessions in the account menu.",
      fields: () => <code>{serial}</code>,
      submitLabel: "Revoke",
      destructive: true,
      submit: async () => {
        await gateway.revokeKubeconfig(name, serial);
        await list.refresh();
        toast("Kubeconfig revoked.");
      },
    });

  return () => (
    <>
      {visitorCards()}
      <Card title="Connect">
        <div class="card-body stack tight">
          <p class="hint">Use a downloaded kubeconfig with kubectl, Helm or any Kubernetes client</p>
          <Snippet
            label="the kubectl commands"
            text={`export KUBECONFIG=~/Downloads/${name}.kubeconfig\nkubectl get pods`}
          />
          <p class="hint">
            Or <a href="/download">download the client</a>, and manage your clusters from the command line
          </p>
          {account.value && <Snippet label="the login command" text={loginCommand(account.value)} />}
          <p class="hint">API server</p>
          <Snippet label="the API server URL" text={cluster().status?.url ?? ""} />
        </div>
      </Card>
      <Card title="Kubeconfigs">
        {whenLoaded(list, ({ kubeconfigs }) => (
          <Table
            rows={kubeconfigs.toSorted(activeThenNewest)}
            rowKey={({ serial }) => serial}
            columns={{
              Serial: ({ serial }) => <code>{serial}</code>,
              Status: (kubeconfig) => <Badge {...kubeconfigStatus(kubeconfig)} />,
              Issued: ({ createdAt }) => createdAt && <Age time={createdAt} />,
              Expires: ({ noExpiry, notAfter }) => (noExpiry ? "Never" : formatDate(notAfter)),
            }}
            actions={(kubeconfig) =>
              isActive(kubeconfig) && (
                <Button
                  variant="quiet"
                  aria-label={`Revoke ${kubeconfig.serial}`}
                  onclick={() => confirmRevoke(kubeconfig)}
                >
                  Revoke
                </Button>
              )
            }
            empty={
              <Empty icon="key" title="No kubeconfigs yet">
                Each download has its own certificate, which you can revoke here.
              </Empty>
            }
          />
        ))}
      </Card>
    </>
  );
}

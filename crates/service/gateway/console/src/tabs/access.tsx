// The Access tab: the cluster's visitors, connection instructions and its kubeconfigs.

import { loginCommand } from "../api/account";
import { type Kubeconfig, type KubeconfigOffer, gateway } from "../api/gateway";
import { accountName } from "../api/names";
import { Fragment, type View, h, redraw } from "../core/dom";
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

const TTL_SECONDS = { "In 1 hour": 3600, "In 8 hours": 28_800, "In 24 hours": 86_400, "In 7 days": 604_800 };
const DEFAULT_EXPIRY = "In 8 hours";

/** Notifies an open Access tab of a new kubeconfig. */
const downloads = new EventTarget();

export const accessTab: Tab = { id: "access", title: "Access", availableWhenStopped: true, create };

/** Returns the lifetimes that the server would grant, in seconds by label. */
function lifetimesIn({ maxTtlSeconds, allowsNoExpiry }: KubeconfigOffer): Map<string, number> {
  const lifetimes = new Map(Object.entries(TTL_SECONDS).filter(([, seconds]) => seconds <= maxTtlSeconds));
  // The server shortens a longer lifetime to that of the sign-in.
  if (maxTtlSeconds < TTL_SECONDS["In 24 hours"]) lifetimes.set("With your sign-in", TTL_SECONDS["In 24 hours"]);
  if (allowsNoExpiry) lifetimes.set("Never", 0);
  return lifetimes;
}

export async function openDownloadDialog(cluster: string): Promise<void> {
  const { offer } = await gateway.listKubeconfigs(cluster);
  const lifetimes = lifetimesIn(offer);
  let expiry = lifetimes.has(DEFAULT_EXPIRY) ? DEFAULT_EXPIRY : "With your sign-in";
  const access = offer.role ? `has your role ${offer.role} in` : "gives full access to";
  openDialog({
    title: "Download kubeconfig",
    description: `The file ${access} ${cluster} until it expires, you revoke it or you sign out.`,
    fields: () => (
      <Select label="Expires" options={[...lifetimes.keys()]} value={expiry} onChange={(value) => (expiry = value)} />
    ),
    submitLabel: "Download",
    submit: async () => {
      const { kubeconfig } = await gateway.getKubeconfig(cluster, lifetimes.get(expiry));
      saveFile(`${cluster}.kubeconfig`, kubeconfig);
      downloads.dispatchEvent(new Event("download"));
      location.hash = clusterLink(cluster, "access");
    },
  });
  redraw();
}

function holderOf({ holder, token }: Kubeconfig): string {
  if (!holder) return `Token ${token}`;
  return accountName(holder, holder.did) + (holder.removed ? " (removed)" : "");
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

  const confirmRevoke = (kubeconfig: Kubeconfig) =>
    openDialog({
      title: `Revoke this kubeconfig of ${holderOf(kubeconfig)}?`,
      description:
        "Its certificate stops working immediately, and its connections are closed. A kubeconfig that renews itself " +
        "gets a new certificate until its holder chooses End other sessions in the account menu.",
      fields: () => <code>{kubeconfig.serial}</code>,
      submitLabel: "Revoke",
      destructive: true,
      submit: async () => {
        await gateway.revokeKubeconfig(name, kubeconfig.serial);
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
              Holder: (kubeconfig) => <strong>{holderOf(kubeconfig)}</strong>,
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

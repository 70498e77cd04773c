// The operator's page of one account: its usage, limits, clusters and suspension.

import { type AccountDetails, type AccountUpdate, type Amounts, type ManagedAccount, operator } from "../api/operator";
import { Action } from "../core/action";
import { Fragment, type View, h } from "../core/dom";
import { formatBytes, formatNumber } from "../core/format";
import { Poller } from "../core/poller";
import { Button, Field, Form, bind, inputValue } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Age, Badge, Card, ErrorNotice, Notice, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";

const MIB = 2 ** 20;
/** The largest number of MiB whose bytes a browser represents exactly. */
const MAX_LIMIT = Math.floor(Number.MAX_SAFE_INTEGER / MIB);
const ACCESS = {
  sessions: "It is still valid.",
  tokens: "Sessions and kubeconfigs have ended. Tokens and members still work.",
  members: "Sessions, kubeconfigs and tokens have ended. Members can still use the account.",
  none: "The issuer's rules no longer admit this person, so members cannot use the account either.",
};

interface Limit {
  key: keyof Amounts;
  label: string;
  format: (amount: number) => string;
  /** The amount that 1 in the form stands for. */
  scale: number;
}

export const LIMITS: Limit[] = [
  { key: "clusters", label: "Clusters", format: formatNumber, scale: 1 },
  { key: "nodes", label: "Nodes", format: formatNumber, scale: 1 },
  { key: "volumeBytes", label: "Volumes and images", format: formatBytes, scale: MIB },
  { key: "apiBytes", label: "Stored objects", format: formatBytes, scale: MIB },
  { key: "memoryBytes", label: "Server memory", format: formatBytes, scale: MIB },
];

export function AccountBadge({ account: { state } }: { account: ManagedAccount }) {
  return <Badge label={state} tone={state === "Active" ? "good" : "warning"} />;
}

export function createAccountPage(lifetime: AbortSignal, did: string): View {
  const details = new Poller(lifetime, (signal) => operator.getAccount(did, signal));
  // Only edited limits are saved, which preserves concurrent changes to the others.
  const edits = new Map<Limit, string>();
  const action = new Action();

  async function update(change: AccountUpdate, message: string) {
    await operator.updateAccount(did, change);
    await details.refresh();
    toast(message);
  }

  async function saveLimits() {
    const submitted = [...edits];
    if (submitted.length === 0) return;
    const limits: Partial<Amounts> = {};
    const resetLimits: (keyof Amounts)[] = [];
    for (const [{ key, scale }, text] of submitted) {
      if (text === "") resetLimits.push(key);
      else limits[key] = Math.round(Number(text) * scale);
    }
    await update({ limits, resetLimits }, "Limits saved.");
    for (const [limit, text] of submitted) {
      if (edits.get(limit) === text) edits.delete(limit);
    }
  }

  function confirmSuspend(name: string) {
    const form = { reason: "" };
    openDialog({
      title: `Suspend ${name}?`,
      description:
        "Its sessions and kubeconfigs are revoked, and its nodes are released. Objects and volumes are kept. " +
        "Its members, invitations and tokens are kept too, but do not work until you resume it. " +
        "Its rented VMs are released and their disks are deleted, which cannot be undone.",
      fields: () => <Field id="reason" label="Reason" hint="Optional. The owner sees it." {...bind(form, "reason")} />,
      submitLabel: "Suspend",
      destructive: true,
      submit: () => update({ suspended: true, reason: form.reason.trim() || undefined }, "Account suspended."),
    });
  }

  const confirmResume = (name: string) =>
    openDialog({
      title: `Resume ${name}?`,
      description: "The account can sign in and run its clusters, and its members, invitations and tokens work again.",
      submitLabel: "Resume",
      submit: () => update({ suspended: false }, "Account resumed."),
    });

  function limitField({ limits, usage, overridden }: AccountDetails, limit: Limit) {
    const { key, label, format, scale } = limit;
    const saved = overridden.includes(key) ? String(limits[key] / scale) : "";
    return (
      <Field
        id={key}
        label={scale === MIB ? `${label} (MiB)` : label}
        hint={`Uses ${format(usage[key])} of ${format(limits[key])}.`}
        type="number"
        min="0"
        max={MAX_LIMIT}
        step={scale === MIB && "any"}
        placeholder="Default"
        value={edits.get(limit) ?? saved}
        oninput={(event) => edits.set(limit, inputValue(event))}
      />
    );
  }

  function page(account: AccountDetails) {
    const name = account.handle ?? account.name ?? did;
    return (
      <>
        <header class="row spread">
          <div>
            <div class="row">
              <h2 class="object-name">{name}</h2>
              <AccountBadge account={account} />
            </div>
            <code class="muted">{did}</code>
          </div>
          {account.state === "Suspended" && (
            <Button icon="play" onclick={() => confirmResume(name)}>
              Resume
            </Button>
          )}
          {(account.state === "Active" || account.state === "Revoked") && (
            <Button icon="pause" onclick={() => confirmSuspend(name)}>
              Suspend
            </Button>
          )}
        </header>
        {account.suspensionReason && <Notice tone="warning">Suspended: {account.suspensionReason}</Notice>}
        {account.signIn && (
          <p class="muted">
            The last sign-in at the issuer was <Age time={account.signIn.time} />. {ACCESS[account.signIn.access]}
          </p>
        )}
        <Form onSubmit={() => action.run(saveLimits)}>
          <Card title="Limits" description="An empty field uses the server's default.">
            <div class="card-body fields">{LIMITS.map((limit) => limitField(account, limit))}</div>
            <ErrorNotice error={action.error} />
            <footer class="end">
              {edits.size > 0 && <Button onclick={() => edits.clear()}>Discard</Button>}
              <Button
                type="submit"
                variant="primary"
                busy={action.busy}
                aria-disabled={action.busy || edits.size === 0}
              >
                Save limits
              </Button>
            </footer>
          </Card>
        </Form>
        <Card title="Clusters of the account">
          <Table
            rows={account.clusters}
            columns={{
              Name: (cluster) => <strong>{cluster.name}</strong>,
              Phase: ({ phase }) => phase,
              Nodes: ({ nodes }) => nodes,
              Hosts: ({ hosts }) => hosts.join(", "),
            }}
            empty="No clusters."
          />
        </Card>
      </>
    );
  }

  return () => whenLoaded(details, page);
}

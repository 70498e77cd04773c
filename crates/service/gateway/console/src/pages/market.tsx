// The Market page: the hosts (bidders) that are online, and the accounts that the user vouches for.

import type { Account } from "../api/account";
import { type Bidder, type NamedAccount, getTrust, listBidders, updateTrust } from "../api/market";
import { type View, h } from "../core/dom";
import { formatQuantity, plural } from "../core/format";
import { Poller } from "../core/poller";
import { setTitle } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button, Field, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Badge, Card, Empty, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { toast } from "../ui/toast";
import { SignInRenewal } from "./sign-in-renewal";

/** Each poll makes the gateway read from other servers. */
const POLL_INTERVAL_MS = 30_000;
const VOUCH_WARNING =
  "The vouch is a public record in your repository. A bidder can read all data on the nodes and VMs that you rent from it.";

const nameOf = ({ handle, did }: NamedAccount) => handle ?? did;

function trustStatus({ vouched, vouchesBack }: Pick<Bidder, "vouched" | "vouchesBack">): Status {
  if (!vouched) return { label: vouchesBack ? "Vouches for you" : "No vouch", tone: "neutral" };
  if (vouchesBack === undefined) return { label: "Their vouch is unknown", tone: "warning" };
  return vouchesBack ? { label: "Mutual", tone: "good" } : { label: "Waiting for their vouch", tone: "warning" };
}

function capacity({ maxCpus, maxMemory }: Bidder): string {
  // The market's suffixes are binary.
  const memory = maxMemory && formatQuantity(maxMemory.replace(/^(\d+[KMGT])$/, "$1i"));
  const parts = [maxCpus !== undefined && plural(maxCpus, "CPU"), memory && `${memory} of memory`];
  return parts.filter(Boolean).join(", ") || "Not stated";
}

export function createMarketPage(lifetime: AbortSignal, account: Account): View {
  const bidders = new Poller(lifetime, listBidders, POLL_INTERVAL_MS);
  const trust = new Poller(lifetime, getTrust, POLL_INTERVAL_MS);

  async function change(operation: "vouch" | "removeVouch", subject: string) {
    await updateTrust(operation, subject);
    await trust.refresh();
    toast(operation === "vouch" ? "Vouch published." : "Vouch withdrawn.");
  }

  function vouchByName() {
    const form = { subject: "" };
    openDialog({
      title: "Vouch for an account",
      description: VOUCH_WARNING,
      fields: () => <Field id="subject" label="Handle or DID" required {...bind(form, "subject")} />,
      submitLabel: "Vouch",
      submit: () => change("vouch", form.subject.trim().replace(/^@/, "")),
    });
  }

  function vouchButton(subject: NamedAccount) {
    const confirm = () =>
      openDialog({
        title: `Vouch for ${nameOf(subject)}?`,
        description: VOUCH_WARNING,
        submitLabel: "Vouch",
        submit: () => change("vouch", subject.did),
      });
    return (
      <Button variant="quiet" aria-label={`Vouch for ${nameOf(subject)}`} onclick={confirm}>
        Vouch
      </Button>
    );
  }

  function withdrawButton(subject: NamedAccount) {
    const confirm = () =>
      openDialog({
        title: `Withdraw your vouch for ${nameOf(subject)}?`,
        description: "The change applies to the next bid. Running rentals continue.",
        submitLabel: "Withdraw",
        destructive: true,
        submit: () => change("removeVouch", subject.did),
      });
    return (
      <Button variant="quiet" aria-label={`Withdraw the vouch for ${nameOf(subject)}`} onclick={confirm}>
        Withdraw
      </Button>
    );
  }

  /** The list of bidders is slow to load, so a change shows first in the user's own vouches. */
  const withOwnVouch = (bidder: Bidder): Bidder => ({
    ...bidder,
    vouched: trust.value?.vouches.some(({ did }) => did === bidder.did) ?? bidder.vouched,
  });

  return () => {
    setTitle("Market");
    return (
      <div key="market" class="stack">
        <header class="row spread">
          <h1>Market</h1>
          <Button variant="primary" icon="plus" onclick={vouchByName}>
            Vouch for an account
          </Button>
        </header>
        <SignInRenewal session={account.value} subject="nodes" />
        <Card title="Online bidders" description="By default, you rent from a bidder only if you vouch for each other.">
          {whenLoaded(bidders, (rows) => (
            <Table
              rows={rows.map(withOwnVouch)}
              rowKey={({ did }) => did}
              columns={{
                Bidder: accountName,
                "Largest VM": capacity,
                Status: ({ accepting }) =>
                  accepting ? <Badge label="Bidding" tone="good" /> : <Badge label="Suspended" tone="neutral" />,
                Trust: (bidder) => <Badge {...trustStatus(bidder)} />,
              }}
              actions={(bidder) => (bidder.vouched ? withdrawButton(bidder) : vouchButton(bidder))}
              empty={
                <Empty icon="server" title="No bidders are online">
                  A host appears here while it runs <code>socialweb-computer bidder run</code>.
                </Empty>
              }
            />
          ))}
        </Card>
        <Card title="Your vouches">
          {whenLoaded(trust, ({ vouches }) => (
            <Table
              rows={vouches}
              rowKey={({ did }) => did}
              columns={{
                Account: accountName,
                Trust: ({ confirmed }) => <Badge {...trustStatus({ vouched: true, vouchesBack: confirmed })} />,
              }}
              actions={withdrawButton}
              empty="You have not vouched for any account."
            />
          ))}
        </Card>
      </div>
    );
  };
}

function accountName({ handle, did }: NamedAccount) {
  return [handle && <p>{handle}</p>, <code>{did}</code>];
}

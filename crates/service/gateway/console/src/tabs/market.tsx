// The Market tab: the nodes that the cluster has rented from other hosts (bidders), and the settings for renting.

import type { Rental } from "../api/market";
import { Fragment, type View, h } from "../core/dom";
import { formatDuration, sentence, toWords } from "../core/format";
import type { Status } from "../kubernetes/status";
import { SignInRenewal } from "../pages/sign-in-renewal";
import { AccountName } from "../ui/account-name";
import { Age, Badge, Card, Notice } from "../ui/display";
import { Table } from "../ui/table";
import { createMarketSettings } from "./market-settings";
import type { Tab, TabContext } from "./tab";

const BID_TONES: Partial<Record<string, Status["tone"]>> = {
  Won: "good",
  Denied: "warning",
  Declined: "warning",
  Replaced: "warning",
};

export const marketTab: Tab = { id: "market", title: "Market", availableWhenStopped: true, create };

function create(context: TabContext): View {
  const { account, cluster } = context;
  const settings = createMarketSettings(context);

  return () => (
    <>
      <SignInRenewal session={account.value} subject="nodes" />
      <div key="rentals" class="stack">
        {collapseFailures(cluster().status?.rentals ?? []).map((entry) => (
          <RentalCard {...entry} />
        ))}
        {!cluster().status?.rentals && (
          <Card title="No rented nodes yet" description="Bids appear here when a Pod needs a node from the market." />
        )}
      </div>
      <Card
        title="Bidders"
        description="See which hosts are online, and vouch for the ones that you trust."
        actions={
          <a class="button" href="#/market">
            View bidders
          </a>
        }
      />
      <div key="settings">{settings()}</div>
    </>
  );
}

interface RentalEntry {
  rental: Rental;
  attempts: number;
}

/** Lists the rentals, newest first. Consecutive failures with the same outcome become one entry, with the newest. */
function collapseFailures(rentals: Rental[]): RentalEntry[] {
  const entries: RentalEntry[] = [];
  for (const rental of rentals.toReversed()) {
    const newer = entries.at(-1);
    if (newer && rentalStatus(rental).tone === "bad" && newer.rental.outcome === rental.outcome) newer.attempts += 1;
    else entries.push({ rental, attempts: 1 });
  }
  return entries;
}

function RentalCard({ rental, attempts }: RentalEntry) {
  const { node, bids = [], steps = [], message } = rental;
  const start = steps[0]?.time ?? "";
  return (
    <Card
      title={node}
      description={attempts > 1 ? `The newest of ${attempts} attempts that failed in the same way.` : undefined}
      actions={[start && <Age time={start} />, <Badge {...rentalStatus(rental)} />]}
    >
      <div class="card-body stack tight">
        <ol class="rental-steps" aria-label="Steps">
          {steps.map(({ name, time }) => (
            <li>
              <p class="hint">{toWords(name)}</p>
              <time datetime={time}>+{formatDuration(Date.parse(time) - Date.parse(start))}</time>
            </li>
          ))}
        </ol>
        {message && <Notice tone="warning">{sentence(message)}</Notice>}
      </div>
      <Table
        rows={bids}
        columns={{
          Bidder: ({ bidder }) => <AccountName did={bidder} />,
          Result: (bid) => [
            <Badge label={bid.result} tone={BID_TONES[bid.result] ?? "neutral"} />,
            bid.message && <p class="hint">{sentence(bid.message)}</p>,
          ],
          Price: ({ cost }) => (cost === 0 ? "Free" : (cost ?? "–")),
        }}
      />
    </Card>
  );
}

function rentalStatus({ outcome, winner, steps = [] }: Rental): Status {
  if (outcome === "Complete") return { label: "Released", tone: "neutral" };
  if (outcome) return { label: toWords(outcome), tone: "bad" };
  if (steps.some(({ name }) => name === "Joined")) return { label: "Running", tone: "good" };
  return { label: winner ? "Starting" : "Waiting for bids", tone: "warning" };
}

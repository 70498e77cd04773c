// The operator's pages: the server's accounts, and the findings of `doctor`.

import { type Finding, type ManagedAccount, operator } from "../api/operator";
import { Action } from "../core/action";
import { type View, h } from "../core/dom";
import { plural, sentence } from "../core/format";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { currentRoute, operatorLink, setTitle } from "../core/router";
import type { Status } from "../kubernetes/status";
import { Button, Search, inputValue } from "../ui/controls";
import { Age, Badge, Card, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { AccountBadge, LIMITS, createAccountPage } from "./operator-account";

const ACCOUNTS_INTERVAL_MS = 15_000;
/** The checks contact other hosts. */
const DOCTOR_INTERVAL_MS = 300_000;

const SEVERITIES: Record<Finding["severity"], Status & { rank: number }> = {
  error: { label: "Error", tone: "bad", rank: 0 },
  warning: { label: "Warning", tone: "warning", rank: 1 },
  ok: { label: "OK", tone: "good", rank: 2 },
};

export function createOperatorSection(lifetime: AbortSignal): View {
  const outlet = new Outlet(lifetime);
  return () => {
    const [, tab, did] = currentRoute().segments;
    const isDoctor = tab === "doctor";
    const key = isDoctor ? "doctor" : `accounts/${did ?? ""}`;
    const create = (signal: AbortSignal) => {
      if (isDoctor) return createDoctorPage(signal);
      return did ? createAccountPage(signal, did) : createAccountList(signal);
    };
    setTitle(isDoctor ? "Doctor" : "Accounts", "Operator");
    return (
      <div key="operator" class="stack">
        <h1>Operator</h1>
        <nav class="tabs" aria-label="Operator">
          <a href={operatorLink("accounts")} aria-current={!isDoctor && "page"}>
            Accounts
          </a>
          <a href={operatorLink("doctor")} aria-current={isDoctor && "page"}>
            Doctor
          </a>
        </nav>
        <div key={key} class="stack">
          {outlet.render(key, create)}
        </div>
      </div>
    );
  };
}

function createAccountList(lifetime: AbortSignal): View {
  let search = "";
  /** The cursor of each page after the first, up to the current one. */
  let cursors: string[] = [];
  const load = (signal: AbortSignal) =>
    operator.listAccounts({ search: search.trim() || undefined, cursor: cursors.at(-1) }, signal);
  const list = new Poller(lifetime, load, ACCOUNTS_INTERVAL_MS);

  function showPage(next: string[]) {
    cursors = next;
    void list.refresh();
  }

  function setSearch(event: Event) {
    search = inputValue(event);
    showPage([]);
  }

  const usageColumns = Object.fromEntries(
    LIMITS.map(({ key, label, format }) => [
      label,
      ({ usage, limits }: ManagedAccount) => [format(usage[key]), <p class="hint">of {format(limits[key])}</p>],
    ]),
  );

  return () => (
    <section class="card" aria-label="Accounts">
      <header>
        <Search label="Filter by handle, DID, URL or port" value={search} oninput={setSearch} />
        {list.value && <p class="hint">{plural(list.value.total, "account")}</p>}
      </header>
      {whenLoaded(list, ({ accounts, cursor }) => [
        <Table
          rows={accounts}
          rowKey={({ did }) => did}
          columns={{
            Account: ({ did, handle, name }) => <a href={operatorLink("accounts", did)}>{handle ?? name ?? did}</a>,
            Status: (account) => <AccountBadge account={account} />,
            ...usageColumns,
            Created: ({ createdAt }) => <Age time={createdAt} />,
          }}
          empty="No accounts match the filter."
        />,
        (cursor !== undefined || cursors.length > 0) && (
          <footer class="end">
            <Button aria-disabled={cursors.length === 0} onclick={() => showPage(cursors.slice(0, -1))}>
              Previous
            </Button>
            <Button
              aria-disabled={!cursor}
              onclick={() => cursor && !cursors.includes(cursor) && showPage([...cursors, cursor])}
            >
              Next
            </Button>
          </footer>
        ),
      ])}
    </section>
  );
}

function createDoctorPage(lifetime: AbortSignal): View {
  const report = new Poller(lifetime, operator.getDoctorReport, DOCTOR_INTERVAL_MS);
  const action = new Action();
  return () => (
    <Card
      title="Findings"
      description="An error affects users now. A warning does not affect them yet."
      actions={
        <Button busy={action.busy} onclick={() => action.run(() => report.refresh())}>
          Check again
        </Button>
      }
    >
      {whenLoaded(report, ({ findings }) => (
        <Table
          rows={findings.toSorted((a, b) => SEVERITIES[a.severity].rank - SEVERITIES[b.severity].rank)}
          columns={{
            Check: ({ check }) => <strong>{check}</strong>,
            Result: ({ severity }) => <Badge {...SEVERITIES[severity]} />,
            Finding: ({ message, fix }) => [sentence(message), fix && <p class="hint">Fix: {fix}</p>],
          }}
        />
      ))}
    </Card>
  );
}

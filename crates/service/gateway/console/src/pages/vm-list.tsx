// The VMs section: the list of the account's rented VMs, or the page of one of them.

import type { Account } from "../api/account";
import type { Session } from "../api/gateway";
import { type Vm, isActive, vms } from "../api/vms";
import { type View, h } from "../core/dom";
import { formatDate } from "../core/format";
import { Outlet } from "../core/outlet";
import { Poller } from "../core/poller";
import { currentRoute, setTitle, vmLink } from "../core/router";
import { Button, IconButton } from "../ui/controls";
import { Age, Empty, whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import { SignInRenewal } from "./sign-in-renewal";
import { createVmPage } from "./vm";
import { VmBadge, formatSize, openReleaseDialog, openRentDialog } from "./vm-actions";

/** A rental passes several steps within seconds. */
const POLL_INTERVAL_MS = 1500;

export function createVmSection(lifetime: AbortSignal, account: Account, session: Session): View {
  const newestFirst = (a: Vm, b: Vm) => Date.parse(b.createdAt) - Date.parse(a.createdAt);
  const list = new Poller(lifetime, async (signal) => (await vms.list(signal)).sort(newestFirst), POLL_INTERVAL_MS);
  const outlet = new Outlet(lifetime);

  function page(rows: Vm[]) {
    // An ended VM whose name has been reused is reachable by its ID.
    const [, name] = currentRoute().segments;
    const vm = rows.find((row) => row.name === name || row.id === name);
    if (vm) return outlet.render(vm.id, (signal) => createVmPage(signal, session, list, vm));
    outlet.clear();
    if (!name) return <VmList list={list} rows={rows} />;
    setTitle("VM not found");
    const back = (
      <a class="button" href="#/vms">
        View your VMs
      </a>
    );
    return (
      <Empty icon="alert" title="VM not found" action={back}>
        This account has no VM with that name. A VM is listed for one day after it has ended.
      </Empty>
    );
  }

  return () => [<SignInRenewal session={account.value} subject="VMs" />, whenLoaded(list, page)];
}

function VmList({ list, rows }: { list: Poller<Vm[]>; rows: Vm[] }) {
  setTitle("VMs");
  const rent = () => openRentDialog(list);
  const link = (vm: Vm) => vmLink(rows.find(({ name }) => name === vm.name) === vm ? vm.name : vm.id);
  return (
    <div key="vms" class="stack">
      <header class="row spread">
        <h1>VMs</h1>
        <Button variant="primary" icon="plus" onclick={rent}>
          Rent a VM
        </Button>
      </header>
      <div class="card">
        <Table
          rows={rows}
          rowKey={({ id }) => id}
          columns={{
            Name: (vm) => <a href={link(vm)}>{vm.name}</a>,
            Status: (vm) => <VmBadge vm={vm} />,
            Size: formatSize,
            Created: ({ createdAt }) => <Age time={createdAt} />,
            Expires: (vm) => (isActive(vm) && vm.expiresAt ? formatDate(vm.expiresAt) : "–"),
          }}
          actions={(vm) =>
            isActive(vm) && (
              <IconButton icon="trash" label={`Release ${vm.name}`} onclick={() => openReleaseDialog(list, vm)} />
            )
          }
          empty={
            <Empty icon="server" title="No VMs yet" action={<Button onclick={rent}>Rent your first VM</Button>}>
              Rent a Linux machine from a host that you trust, and use it in the browser or with SSH.
            </Empty>
          }
        />
      </div>
    </div>
  );
}

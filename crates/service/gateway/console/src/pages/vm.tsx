// The page of one rented VM: its steps, addresses and host keys, and its terminal.

import { loginCommand } from "../api/account";
import type { Session } from "../api/gateway";
import { type Vm, isActive } from "../api/vms";
import { Fragment, type View, h } from "../core/dom";
import { formatDate, formatDuration, sentence, toWords } from "../core/format";
import { Outlet } from "../core/outlet";
import type { Poller } from "../core/poller";
import { currentRoute, setTitle, vmLink } from "../core/router";
import { createVmTerminal } from "../terminal/vm";
import { AccountName } from "../ui/account-name";
import { Button } from "../ui/controls";
import { Age, Card, Empty, Notice, WebAddress } from "../ui/display";
import { Snippet } from "../ui/export";
import { Table } from "../ui/table";
import { VmBadge, formatSize, openLifetimeDialog, openReleaseDialog, vmStatus } from "./vm-actions";

const STEP_LABELS: Partial<Record<string, string>> = {
  rfp_submitted: "Bids requested",
  receipt: "Booting",
  held: "Ready",
};

export function createVmPage(lifetime: AbortSignal, session: Session, list: Poller<Vm[]>, initial: Vm): View {
  const { id, name } = initial;
  const outlet = new Outlet(lifetime);

  function terminal(vm: Vm) {
    if (vm.terminal && vm.phase === "Ready") {
      return outlet.render("terminal", (signal) => createVmTerminal(signal, name));
    }
    outlet.clear();
    return (
      <div class="card">
        {!vm.terminal ? (
          <Empty icon="terminal" title="This VM was rented without a terminal">
            Connect with SSH, or rent another VM with the terminal enabled.
          </Empty>
        ) : isActive(vm) ? (
          <Empty icon="clock" title="The VM is starting">
            The terminal opens when the VM is ready.
          </Empty>
        ) : (
          <Empty icon="terminal" title="The rental has ended">
            Rent another VM to open a terminal.
          </Empty>
        )}
      </div>
    );
  }

  return () => {
    const vm = list.value?.find((row) => row.id === id) ?? initial;
    const [, nameOrId = name, tab] = currentRoute().segments;
    const showTerminal = tab === "terminal";
    if (!showTerminal) outlet.clear();
    setTitle(showTerminal ? "Terminal" : "Overview", name);
    return (
      <div key={id} class="stack">
        <header class="row spread">
          <div class="row">
            <h1>{name}</h1>
            <VmBadge vm={vm} />
          </div>
          {isActive(vm) && (
            <div class="row">
              <Button icon="clock" onclick={() => openLifetimeDialog(list, vm)}>
                Change lifetime
              </Button>
              <Button icon="trash" onclick={() => openReleaseDialog(list, vm)}>
                Release
              </Button>
            </div>
          )}
        </header>
        <nav class="tabs" aria-label="VM">
          <a href={vmLink(nameOrId)} aria-current={!showTerminal && "page"}>
            Overview
          </a>
          <a href={vmLink(nameOrId, "terminal")} aria-current={showTerminal && "page"}>
            Terminal
          </a>
        </nav>
        {vm.end && <Notice tone={vmStatus(vm).tone === "bad" ? "bad" : "neutral"}>{sentence(vm.end.message)}</Notice>}
        <div key={String(showTerminal)} class="stack">
          {showTerminal ? terminal(vm) : <Overview vm={vm} session={session} />}
        </div>
      </div>
    );
  };
}

function Overview({ vm, session }: { vm: Vm; session: Session }) {
  return (
    <>
      <Card title="Rental" description={formatSize(vm)}>
        <div class="card-body">
          <ol class="rental-steps" aria-label="Steps">
            {vm.steps.map(({ step, time }) => (
              <li>
                <p class="hint">{STEP_LABELS[step] ?? toWords(step)}</p>
                <time datetime={time}>+{formatDuration(Math.max(0, Date.parse(time) - Date.parse(vm.createdAt)))}</time>
              </li>
            ))}
          </ol>
        </div>
        <Table
          rows={[vm]}
          columns={{
            Host: ({ bidder }) => (bidder ? <AccountName did={bidder} /> : "–"),
            Created: ({ createdAt }) => <Age time={createdAt} />,
            Expires: ({ expiresAt }) => (expiresAt ? formatDate(expiresAt) : "Never"),
          }}
        />
      </Card>
      {isActive(vm) && (
        <Card title="Log in">
          <div class="card-body stack tight">
            <p class="hint">
              <a href="/download">Download the client</a>, and sign it in to this server once
            </p>
            <Snippet label="the sign-in command" text={loginCommand(session)} />
            <p class="hint">Open a root shell</p>
            <Snippet label="the SSH command" text={`socialweb vm ssh ${vm.name}`} />
          </div>
        </Card>
      )}
      {isActive(vm) && (
        <Card title="Addresses">
          <Table
            rows={vm.addresses}
            columns={{
              Service: ({ tag }) => tag ?? "SSH",
              Address: ({ address, kind }) => <WebAddress url={kind === "webrtc" ? `WebRTC ${address}` : address} />,
            }}
            empty="The VM has not reported an address yet."
          />
        </Card>
      )}
      {vm.hostKeys.length > 0 && (
        <Card title="SSH host keys">
          <Table
            rows={vm.hostKeys}
            columns={{
              Fingerprint: ({ fingerprint }) => <code>{fingerprint}</code>,
              Key: ({ type, publicKey }) => <code>{`${type} ${publicKey}`}</code>,
            }}
          />
        </Card>
      )}
    </>
  );
}

// The frame around the pages of a signed-in user. Selects the page for the current route.

import type { Account, AccountState } from "../api/account";
import { connection } from "../api/http";
import { Fragment, type View, h } from "../core/dom";
import { Outlet } from "../core/outlet";
import { currentRoute, setTitle } from "../core/router";
import { Button } from "../ui/controls";
import { Brand, Empty, Notice, whenLoaded } from "../ui/display";
import { AccountMenu } from "./account-menu";
import { createBackupsPage } from "./backups";
import { createClusterPage } from "./cluster";
import { ClusterList } from "./cluster-list";
import { createDevicePage } from "./device";
import { createVmSection } from "./vm-list";
import { SignInRenewal } from "./sign-in-renewal";
import { createSshPage } from "./ssh";

interface SessionCallbacks {
  signedOut: () => void;
  switchAccount: () => void;
}

export function createShell(lifetime: AbortSignal, account: Account, callbacks: SessionCallbacks): View {
  const outlet = new Outlet(lifetime);

  function page(state: AccountState) {
    if (location.pathname === "/device") {
      const device = outlet.render("device", () => createDevicePage(state, callbacks.switchAccount));
      return [<SignInRenewal session={state} subject="nodes" />, device];
    }
    const [section, name] = currentRoute().segments;
    if (section === "vms") return outlet.render("vms", (signal) => createVmSection(signal, account));
    const cluster = section === "clusters" && state.clusters.find(({ metadata }) => metadata.name === name);
    if (cluster) return outlet.render(cluster.metadata.uid, (signal) => createClusterPage(signal, account, cluster));
    if (section === "backups" && state.backups) {
      return outlet.render(`backups/${name ?? ""}`, (signal) => createBackupsPage(signal, account, name));
    }
    const { ssh } = state;
    if (section === "ssh" && ssh) return outlet.render("ssh", (signal) => createSshPage(signal, state, ssh));
    outlet.clear();
    if (!name) return <ClusterList account={account} state={state} />;
    setTitle("Cluster not found");
    return (
      <Empty
        icon="alert"
        title="Cluster not found"
        action={
          <a class="button" href="#/">
            View your clusters
          </a>
        }
      >
        This account has no cluster with that name. It may have been deleted.
      </Empty>
    );
  }

  return () => (
    <>
      <Button class="button skip-link" onclick={() => document.querySelector("main")?.focus()}>
        Skip to content
      </Button>
      <header class="top-bar">
        <Brand />
        <nav aria-label="Main">
          <a href="/#/">Clusters</a>
          {account.value?.market && <a href="/#/vms">VMs</a>}
          {account.value?.ssh && <a href="/#/ssh">SSH</a>}
        </nav>
        {account.value && <AccountMenu session={account.value} onSignedOut={callbacks.signedOut} />}
      </header>
      {connection.offline && account.value && (
        <div class="offline">
          <Notice tone="warning">Connection lost. Showing the last known state while reconnecting…</Notice>
        </div>
      )}
      <main class="page stack" tabindex="-1">
        {whenLoaded(account, page)}
      </main>
    </>
  );
}

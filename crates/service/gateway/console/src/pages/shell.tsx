// The frame around the pages of a signed-in user. Selects the page for the current route.

import type { Account, AccountState } from "../api/account";
import { connection } from "../api/http";
import { accountUrl, selectedOwner } from "../api/selection";
import { createAppPage } from "../apps/page";
import { Fragment, type View, h } from "../core/dom";
import { sentence } from "../core/format";
import { Outlet } from "../core/outlet";
import { currentRoute, sectionLink, setTitle } from "../core/router";
import { Button, ButtonLink } from "../ui/controls";
import { Brand, Empty, Notice, whenLoaded } from "../ui/display";
import { AccountMenu, AccountSwitcher } from "./account-menu";
import { createBackupsPage } from "./backups";
import { createClusterPage } from "./cluster";
import { createHomePage } from "./cluster-list";
import { createDeployPage } from "./deploy";
import { createDevicePage } from "./device";
import { createImagesPage } from "./images";
import { createInvitationPage } from "./invitation";
import { createMarketPage } from "./market";
import { createMembersPage } from "./members";
import { createOperatorSection } from "./operator";
import { createRolloutPage } from "./rollout";
import { createVmSection } from "./vm-list";
import { SignInRenewal } from "./sign-in-renewal";
import { createSshPage } from "./ssh";
import { createTokensPage } from "./tokens";

/** Their methods act on the user's own account, whichever account the URL names. */
const PERSONAL_SECTIONS = ["market", "vms", "ssh"];

interface SessionCallbacks {
  signedOut: () => void;
  switchAccount: () => void;
}

export function createShell(lifetime: AbortSignal, account: Account, callbacks: SessionCallbacks): View {
  const outlet = new Outlet(lifetime);

  function refuse(state: AccountState, title: string, explanation: string) {
    outlet.clear();
    setTitle(title);
    const action = <ButtonLink href={accountUrl(state.did, "/")}>Open your own account</ButtonLink>;
    return (
      <>
        <h1 class="visually-hidden">Access denied</h1>
        <Empty icon="key" title={title} action={action}>
          {sentence(explanation)}
        </Empty>
      </>
    );
  }

  function personalLink(section: string): string {
    return selectedOwner ? accountUrl(account.value?.did, `/#/${section}`) : sectionLink(section);
  }

  function page(state: AccountState) {
    if (location.pathname === "/device") {
      const device = outlet.render("device", () => createDevicePage(state, callbacks.switchAccount));
      return [<SignInRenewal session={state} subject="nodes" />, device];
    }
    const [section, name, app] = currentRoute().segments;
    if (section === "invitations" && name) {
      return outlet.render(location.hash, () => createInvitationPage(state, name, callbacks.switchAccount));
    }
    if (section === "operator" && state.operator) return outlet.render("operator", createOperatorSection);
    if (state.denial) return refuse(state, "You have no access to this account", state.denial);
    if (selectedOwner && section && PERSONAL_SECTIONS.includes(section)) {
      return refuse(state, "Only the owner can open this page", "VMs, SSH keys and vouches are not shared with members.");
    }
    if (section === "vms") return outlet.render("vms", (signal) => createVmSection(signal, account, state));
    if (section === "deploy") {
      return outlet.render(location.hash, (signal) =>
        name && app ? createRolloutPage(signal, name, app) : createDeployPage(signal, account),
      );
    }
    if (section === "apps" && name && app) {
      return outlet.render(location.hash, (signal) => createAppPage(signal, account, { cluster: name, name: app }));
    }
    if (section === "members") return outlet.render("members", (signal) => createMembersPage(signal, account));
    if (section === "tokens") return outlet.render("tokens", createTokensPage);
    if (section === "images") return outlet.render("images", (signal) => createImagesPage(signal, state));
    if (section === "market" && state.market)
      return outlet.render("market", (signal) => createMarketPage(signal, account));
    const cluster = section === "clusters" && state.clusters.find(({ metadata }) => metadata.name === name);
    if (cluster) return outlet.render(cluster.metadata.uid, (signal) => createClusterPage(signal, account, cluster));
    if (section === "backups" && (state.backups || state.deletedClusters)) {
      return outlet.render(`backups/${name ?? ""}`, (signal) => createBackupsPage(signal, account, name));
    }
    const { ssh } = state;
    if (section === "ssh" && ssh) return outlet.render("ssh", (signal) => createSshPage(signal, state, ssh));
    if (!section || (section === "clusters" && !name)) {
      return outlet.render("home", (signal) => createHomePage(signal, account));
    }
    outlet.clear();
    const title = section === "clusters" ? "Cluster not found" : "Page not found";
    setTitle(title);
    return (
      <Empty
        icon="alert"
        title={title}
        action={
          <a class="button" href="#/">
            View your clusters
          </a>
        }
      >
        {section === "clusters"
          ? "This account has no cluster with that name. It may have been deleted."
          : "This server has no such page for your account."}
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
          <a href={sectionLink()}>Clusters</a>
          <a href={sectionLink("images")}>Images</a>
          <a href={sectionLink("members")}>Members</a>
          <a href={sectionLink("tokens")}>Tokens</a>
          {account.value?.market && <a href={personalLink("market")}>Market</a>}
          {account.value?.market && <a href={personalLink("vms")}>VMs</a>}
          {account.value?.ssh && <a href={personalLink("ssh")}>SSH</a>}
          {account.value?.operator && <a href={sectionLink("operator")}>Operator</a>}
        </nav>
        {account.value && <AccountMenu session={account.value} onSignedOut={callbacks.signedOut} />}
      </header>
      {connection.offline && account.value && (
        <div class="offline">
          <Notice tone="warning">Connection lost. Showing the last known state while reconnecting…</Notice>
        </div>
      )}
      <main class="page stack" tabindex="-1">
        {account.value && !account.value.denial && <AccountSwitcher state={account.value} />}
        {whenLoaded(account, page)}
      </main>
    </>
  );
}

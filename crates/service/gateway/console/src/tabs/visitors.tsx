// The cards of the Access tab that make a cluster private or public, and edit its exceptions.

import { type ClusterAccess, clusterAccess } from "../api/access";
import { findCluster } from "../api/account";
import { needsRole } from "../api/roles";
import { Fragment, type View, h } from "../core/dom";
import { Poller } from "../core/poller";
import { Button, Checkbox, TextArea, bind } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card, Notice, whenLoaded } from "../ui/display";
import { OutboundCard } from "./outbound";
import { createShareLinksCard } from "./share-links";
import type { TabContext } from "./tab";

export function createVisitorCards(context: TabContext): View {
  const { lifetime, account, name } = context;
  const settings = new Poller(lifetime, (signal) => clusterAccess.get(name, signal));
  const shareLinksCard = createShareLinksCard(context, settings);

  async function update(change: Parameters<typeof clusterAccess.update>[1]) {
    await clusterAccess.update(name, change);
    await Promise.all([settings.refresh(), account.refresh()]);
  }

  const confirmPrivate = () =>
    openDialog({
      title: `Make ${name} private?`,
      description:
        "Its URLs then admit only members, share links and header secrets, and other visitors are disconnected. " +
        "Webhooks need an exempt path. Its LoadBalancers lose their ports, unless they are open.",
      submitLabel: "Make private",
      submit: () => update({ access: "private" }),
    });

  const confirmPublic = () =>
    openDialog({
      title: `Make ${name} public?`,
      description: "All visitors can then reach its data through its URLs and LoadBalancers, without a sign-in.",
      submitLabel: "Make public",
      destructive: true,
      submit: () => update({ access: "public" }),
    });

  function openExceptionsDialog({ exemptPaths, openLoadBalancers }: ClusterAccess) {
    const initialPaths = exemptPaths.join("\n");
    const form = { paths: initialPaths, openLoadBalancers };
    openDialog({
      title: `Exceptions of ${name}`,
      description: "These admit all visitors, so the app must check them itself.",
      fields: () => (
        <>
          <TextArea
            id="exempt-paths"
            label="Paths without a sign-in"
            hint="A list, such as /webhooks/stripe, /robots.txt. Each includes the paths below it."
            {...bind(form, "paths")}
          />
          <Checkbox state={form} name="openLoadBalancers">
            Open the LoadBalancers
          </Checkbox>
          {form.openLoadBalancers && <Notice tone="warning">Any client can connect to their ports.</Notice>}
        </>
      ),
      submitLabel: "Save exceptions",
      // Only edited fields are saved, which preserves a concurrent change to the other.
      submit: () =>
        update({
          exemptPaths: form.paths === initialPaths ? undefined : [form.paths],
          openLoadBalancers: form.openLoadBalancers === openLoadBalancers ? undefined : form.openLoadBalancers,
        }),
    });
  }

  function actions(current: ClusterAccess) {
    const permission = needsRole("admin", name);
    const isPrivate = current.access === "private";
    return (
      <>
        {isPrivate && (
          <Button onclick={() => openExceptionsDialog(current)} {...permission}>
            Edit exceptions
          </Button>
        )}
        <Button onclick={isPrivate ? confirmPublic : confirmPrivate} {...permission}>
          {isPrivate ? "Make public" : "Make private"}
        </Button>
      </>
    );
  }

  return () => (
    <>
      <Card title="Visitors" actions={settings.value && actions(settings.value)}>
        {whenLoaded(settings, describe)}
      </Card>
      {shareLinksCard()}
      <OutboundCard name={name} cluster={findCluster(account, name)} update={update} />
    </>
  );
}

function describe({ access, exemptPaths, openLoadBalancers }: ClusterAccess) {
  if (access === "public") {
    return (
      <p class="card-body">
        <strong>This cluster is public.</strong> All visitors reach its URLs and LoadBalancers.
      </p>
    );
  }
  return (
    <div class="card-body stack tight">
      <p>
        <strong>This cluster is private.</strong> Its URLs admit members, share links and header secrets.
      </p>
      <p>Paths without a sign-in: {exemptPaths.length > 0 ? <code>{exemptPaths.join(" ")}</code> : "none"}</p>
      <p>LoadBalancers: {openLoadBalancers ? "open to all clients" : "closed"}</p>
    </div>
  );
}

// The card of the Access tab that lets a copy open outside connections and run its CronJobs.

import { blocksOutbound } from "../api/access";
import type { Cluster, CopyOptions } from "../api/gateway";
import { needsRole } from "../api/roles";
import { Fragment, h } from "../core/dom";
import { Button } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card } from "../ui/display";

interface Props {
  name: string;
  cluster?: Cluster;
  update: (change: CopyOptions) => Promise<void>;
}

export function OutboundCard({ name, cluster, update }: Props) {
  const isBlocked = blocksOutbound(cluster);
  const isCopy = cluster?.metadata.annotations?.["socialweb.computer/copy"] === "true";
  if (!isBlocked && !isCopy) return undefined;
  const destinations = isBlocked ? (cluster?.status?.blockedDestinations ?? []) : [];

  const confirmOutbound = () =>
    openDialog({
      title: `${isBlocked ? "Allow" : "Block"} the outside connections of ${name}?`,
      description: isBlocked
        ? "Its workloads can then use the source's secrets to send mail and to write to outside databases."
        : "Its Pods then reach only each other, the cluster's API and DNS.",
      submitLabel: isBlocked ? "Allow" : "Block",
      destructive: isBlocked,
      submit: () => update({ outbound: isBlocked ? "allow" : "block" }),
    });

  const confirmCronJobs = () =>
    openDialog({
      title: `Run the CronJobs of ${name}?`,
      description: "This resumes the CronJobs that were suspended when the copy was made.",
      submitLabel: "Run",
      submit: () => update({ suspendCronJobs: false }),
    });

  const actions = (
    <>
      <Button onclick={confirmCronJobs} {...needsRole("admin", name)}>
        Run CronJobs
      </Button>
      <Button onclick={confirmOutbound} {...needsRole("admin", name)}>
        {isBlocked ? "Allow connections" : "Block connections"}
      </Button>
    </>
  );
  return (
    <Card title="Outside connections" actions={actions}>
      <div class="card-body stack tight">
        <p>{isBlocked ? "This cluster opens no outside connections." : "This copy can open outside connections."}</p>
        {destinations.length > 0 && (
          <p>
            Blocked: <code>{destinations.join(" ")}</code>
          </p>
        )}
      </div>
    </Card>
  );
}

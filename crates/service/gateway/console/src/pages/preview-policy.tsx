// The card of the Members page with which an account requires private previews.

import { type AccessPolicy, clusterAccess } from "../api/access";
import { needsRole } from "../api/roles";
import { type View, h } from "../core/dom";
import { Poller } from "../core/poller";
import { clusterLink } from "../core/router";
import { Button } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Card, Notice, whenLoaded } from "../ui/display";

const POLL_INTERVAL_MS = 10_000;

export function createPreviewPolicyCard(lifetime: AbortSignal): View {
  const policy = new Poller(lifetime, clusterAccess.getPolicy, POLL_INTERVAL_MS);

  function confirmChange(isRequired: boolean) {
    openDialog({
      title: isRequired ? "Require private previews?" : "Allow public previews?",
      description: isRequired
        ? "Each new fork and each new cluster with an expiry is private, also if a pipeline creates it. Existing " +
          "clusters keep their access."
        : "A new fork gets the access of its source, unless its creator chooses another. Existing clusters keep theirs.",
      submitLabel: isRequired ? "Require" : "Allow",
      destructive: !isRequired,
      submit: async () => {
        await clusterAccess.updatePolicy(isRequired);
        await policy.refresh();
      },
    });
  }

  const content = ({ privatePreviews, publicPreviews }: AccessPolicy) => (
    <div class="card-body stack tight">
      <div class="row spread">
        <p>{privatePreviews ? "New previews must be private." : "New previews can be public."}</p>
        <Button onclick={() => confirmChange(!privatePreviews)} {...needsRole("admin")}>
          {privatePreviews ? "Allow public previews" : "Require private previews"}
        </Button>
      </div>
      {publicPreviews.length > 0 && (
        <Notice tone="warning">
          <div class="row">
            These previews are public:
            {publicPreviews.map((name) => (
              <a href={clusterLink(name, "access")}>{name}</a>
            ))}
          </div>
        </Notice>
      )}
    </div>
  );

  return () => (
    <Card title="Previews" description="Forks and clusters with an expiry often have a copy of real data.">
      {whenLoaded(policy, content)}
    </Card>
  );
}

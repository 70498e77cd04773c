// The form that selects where a cluster's nodes run, and which hosts (bidders) they may be rented from.

import { type MarketPatch, PROVIDERS, updateMarketSettings } from "../api/market";
import { toDids } from "../api/names";
import { needsRole } from "../api/roles";
import { Action } from "../core/action";
import { type View, h } from "../core/dom";
import { Button, Field, Form, Select, TextArea, inputValue } from "../ui/controls";
import { Card, ErrorNotice } from "../ui/display";
import { toast } from "../ui/toast";
import type { TabContext } from "./tab";

/** The form offers this provider only to a cluster that has it. */
const CLOUD = "cloud";

type FieldName = "provider" | "policy" | "bidders" | "deniedBidders";

export function createMarketSettings({ account, name, cluster }: TabContext): View {
  // Only edited fields are saved, which preserves concurrent changes to the others.
  const edits = new Map<FieldName, string>();
  const action = new Action();

  async function save() {
    const submitted = [...edits];
    if (submitted.length === 0) return;
    const patch: MarketPatch = { nodes: {}, market: {} };
    for (const [field, text] of submitted) {
      if (field === "provider") {
        if (text !== CLOUD) patch.nodes = { provider: text, cloud: null };
      } else if (field === "policy") patch.market.policy = text.trim() === "" ? null : text;
      else {
        const accounts = text.match(/[^\s,]+/g);
        patch.market[field] = accounts && (await toDids(accounts));
      }
    }
    await updateMarketSettings(name, patch);
    await account.refresh();
    for (const [field, text] of submitted) {
      if (edits.get(field) === text) edits.delete(field);
    }
    toast("Settings saved.");
  }

  const bindEdit = (field: FieldName, saved = "") => ({
    id: field,
    value: edits.get(field) ?? saved,
    oninput: (event: Event) => edits.set(field, inputValue(event)),
  });

  return () => {
    const { nodes, market } = cluster().spec ?? {};
    const usesCloud = nodes?.cloud === true;
    const savedProvider = usesCloud ? CLOUD : String(nodes?.provider ?? account.value?.market?.defaultProvider);
    const provider = edits.get("provider") ?? savedProvider;
    return (
      <Form onSubmit={() => action.run(save)}>
        <Card
          title="Where new nodes run"
          description="A bidder can read all data on its nodes. With local-first, nodes are rented when this server is full."
          actions={
            <Select
              label="Provider"
              options={usesCloud ? [...PROVIDERS, CLOUD] : PROVIDERS}
              value={provider}
              onChange={(value) => edits.set("provider", value)}
            />
          }
        >
          <div class="card-body stack tight">
            <Field
              label="Allowed bidders"
              placeholder="Any bidder that the policy allows"
              hint="DIDs, separated by commas."
              {...bindEdit("bidders", market?.bidders?.join(", "))}
            />
            <Field
              label="Denied bidders"
              placeholder="None"
              {...bindEdit("deniedBidders", market?.deniedBidders?.join(", "))}
            />
            <TextArea
              label="Policy"
              placeholder="requester-tangled-vouch"
              hint="A built-in policy's name, or a workflow in YAML. By default, you and the bidder must vouch for each other."
              {...bindEdit("policy", market?.policy)}
            />
          </div>
        </Card>
        <ErrorNotice error={action.error} />
        <div class="row">
          <Button
            type="submit"
            variant="primary"
            busy={action.busy}
            aria-disabled={action.busy || edits.size === 0}
            {...needsRole("admin", name)}
          >
            Save changes
          </Button>
          {edits.size > 0 && <Button onclick={() => edits.clear()}>Discard</Button>}
        </div>
      </Form>
    );
  };
}

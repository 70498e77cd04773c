// The Events tab: the cluster's Events, newest first.

import { type View, h } from "../core/dom";
import { newestFirst } from "../kubernetes/status";
import type { KubeEvent } from "../kubernetes/types";
import { objectKey, watch } from "../kubernetes/watch";
import { EVENT_COLUMNS, eventObjectColumn } from "../objects/tables";
import { Checkbox, Search, bind, matches } from "../ui/controls";
import { whenLoaded } from "../ui/display";
import { Table } from "../ui/table";
import type { Tab, TabContext } from "./tab";

export const eventsTab: Tab = { id: "events", title: "Events", create };

function create({ lifetime, name }: TabContext): View {
  const events = watch(lifetime, name, "Event");
  const filter = { text: "", warningsOnly: false };
  const paging = { page: 0 };
  const isVisible = ({ type, reason, message, involvedObject, metadata }: KubeEvent) =>
    (!filter.warningsOnly || type === "Warning") &&
    matches(filter.text, reason, message, involvedObject.kind, involvedObject.name, metadata.namespace);

  return () => (
    <section class="card" aria-label="Events">
      <header>
        <Search label="Filter events" {...bind(filter, "text")} />
        <Checkbox state={filter} name="warningsOnly">
          Warnings only
        </Checkbox>
      </header>
      {whenLoaded(events, (all) => (
        <Table
          rows={newestFirst(all.filter(isVisible))}
          rowKey={objectKey}
          empty={all.length > 0 ? "No events match the filter." : "No recent events. New ones appear as they happen."}
          paging={paging}
          columns={{ Object: (event) => eventObjectColumn(name, event), ...EVENT_COLUMNS }}
        />
      ))}
    </section>
  );
}

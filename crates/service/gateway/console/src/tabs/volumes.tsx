// The size and the use of a cluster's volumes, which its status also has while it sleeps or is stopped.

import type { Cluster } from "../api/gateway";
import { h } from "../core/dom";
import { formatBytes, sentence } from "../core/format";
import { Badge, Card } from "../ui/display";
import { Table } from "../ui/table";

export function Volumes({ cluster }: { cluster: Cluster }) {
  const volumes = cluster.status?.volumes;
  return (
    volumes && (
      <Card title="Volumes">
        <Table
          rows={volumes}
          rowKey={({ namespace, claim }) => `${namespace}/${claim}`}
          empty="No volumes."
          columns={{
            Claim: ({ namespace, claim }) => `${namespace}/${claim}`,
            Size: ({ capacityBytes, grows }) => formatBytes(capacityBytes) + (grows ? ", grows" : ""),
            Used: ({ usedBytes, usedPercent = 0, full }) => [
              usedBytes === undefined ? "–" : `${formatBytes(usedBytes)} (${usedPercent}%) `,
              full && [<Badge label="Full" tone="bad" />, <p class="hint">{sentence(full)}</p>],
            ],
          }}
        />
      </Card>
    )
  );
}

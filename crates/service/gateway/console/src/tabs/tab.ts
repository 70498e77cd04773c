// The interface of a tab on the cluster page. `TABS` in `pages/cluster.tsx` lists the tabs.

import type { Account } from "../api/account";
import type { Cluster } from "../api/gateway";
import type { Problem } from "../api/health";
import type { View } from "../core/dom";

export interface Tab {
  /** The tab's segment in the route. */
  id: string;
  title: string;
  availableWhenStopped?: boolean;
  /** Called when the user opens the tab, and again when the cluster starts or stops. */
  create: (context: TabContext) => View;
}

export interface TabContext {
  /** Aborted when the tab is closed. Pass it to watches and pollers. */
  lifetime: AbortSignal;
  account: Account;
  /** The cluster's name. */
  name: string;
  /** Returns the latest Cluster object. */
  cluster: () => Cluster;
  problems: () => Problem[];
}

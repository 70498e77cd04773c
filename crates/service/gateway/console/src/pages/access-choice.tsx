// The controls that choose whether a new cluster or copy is private, and the badge that shows it.

import { isPrivate } from "../api/access";
import type { AccessMode, Cluster, CopyOptions } from "../api/gateway";
import { Fragment, h } from "../core/dom";
import { Checkbox, bind } from "../ui/controls";
import { Badge } from "../ui/display";

/** An empty choice leaves the decision to the server. */
export type AccessChoice = AccessMode | "";

export interface CopyForm {
  access: AccessChoice;
  allowsOutbound: boolean;
  runsCronJobs: boolean;
}

export const COPY_DEFAULTS: CopyForm = { access: "", allowsOutbound: false, runsCronJobs: false };

export function AccessBadge({ cluster }: { cluster?: Cluster }) {
  return cluster && <Badge label={isPrivate(cluster) ? "Private" : "Public"} tone="neutral" />;
}

/** `defaultLabel` names the empty choice, and adds it to the options. */
export function AccessField(props: { id: string; form: { access: string }; defaultLabel?: string }) {
  const { id, form, defaultLabel } = props;
  return (
    <div class="field">
      <label for={id}>Access</label>
      <select id={id} aria-describedby={`${id}-hint`} {...bind(form, "access")}>
        {defaultLabel && <option value="">{defaultLabel}</option>}
        <option value="private">Private</option>
        <option value="public">Public</option>
      </select>
      <p class="hint" id={`${id}-hint`}>
        The URLs of a private cluster admit only members, share links and header secrets.
      </p>
    </div>
  );
}

/** The fields of a fork, an import or a restore under another name. */
export function CopyFields({ form, defaultLabel }: { form: CopyForm; defaultLabel?: string }) {
  return (
    <>
      <AccessField id="copy-access" form={form} defaultLabel={defaultLabel} />
      <Checkbox state={form} name="allowsOutbound">
        Let the copy open outside connections
      </Checkbox>
      <Checkbox state={form} name="runsCronJobs">
        Run the copy's CronJobs
      </Checkbox>
    </>
  );
}

export function toCopyOptions({ access, allowsOutbound, runsCronJobs }: CopyForm): CopyOptions {
  return {
    access: access || undefined,
    outbound: allowsOutbound ? "allow" : undefined,
    suspendCronJobs: runsCronJobs ? false : undefined,
  };
}

// The controls that choose whether a new cluster or copy is private, and the badge that shows it.

import { isPrivate } from "../api/access";
import type { AccessMode, Cluster, CopyOptions } from "../api/gateway";
import { Fragment, h } from "../core/dom";
import { Checkbox, bind } from "../ui/controls";
import { Badge, Notice } from "../ui/display";

/** An empty choice leaves the decision to the server. */
export type AccessChoice = AccessMode | "";

export interface CopyForm {
  access: AccessChoice;
  suspendCronJobs: boolean;
}

export const COPY_DEFAULTS: CopyForm = { access: "", suspendCronJobs: false };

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

/** The fields of a fork, an import or a restore. Only the server knows the access in an archive or a backup. */
export function CopyFields({ form, defaultLabel }: { form: CopyForm; defaultLabel?: string }) {
  return (
    <>
      <AccessField id="copy-access" form={form} defaultLabel={defaultLabel} />
      {form.access !== "private" && (
        <Notice tone="warning">
          {form.access === "public" ? "This is a public copy: " : "If the source was public, so is the copy: "}
          all visitors can reach its data through its URLs and LoadBalancers.
        </Notice>
      )}
      <Checkbox state={form} name="suspendCronJobs">
        Suspend its CronJobs
      </Checkbox>
    </>
  );
}

export function toCopyOptions({ access, suspendCronJobs }: CopyForm): CopyOptions {
  return { access: access || undefined, suspendCronJobs };
}

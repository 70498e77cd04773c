// The account menu, with the theme and the ways to sign out, and the choice of a shared account.

import type { AccountState } from "../api/account";
import { type Session, gateway } from "../api/gateway";
import { members } from "../api/members";
import { OPERATOR_DID, accountName } from "../api/names";
import { describeRoles } from "../api/roles";
import { accountUrl, selectedOwner } from "../api/selection";
import { Fragment, h } from "../core/dom";
import { Button, Checkbox, inputValue } from "../ui/controls";
import { openDialog } from "../ui/dialog";
import { Icon } from "../ui/icon";
import { ThemePicker } from "../ui/theme";
import { toast, toastError } from "../ui/toast";

const SIGN_OUT_EVERYWHERE =
  "All browser, command-line and SSH sessions end, and all kubeconfigs are revoked. " +
  "Your members, invitations and tokens are kept. They and your workloads stop until you sign in again. " +
  "Clusters keep their objects and volumes, and rented VMs keep running.";
const OPERATOR_SIGN_OUT =
  "All browser and remote command-line sessions end, and the kubeconfigs that the Access tabs list are revoked. " +
  "Your members, invitations and tokens are kept, and your workloads keep running.";

async function revokeAllAccess() {
  const { remainingAccess, unchecked } = await members.revokeAllAccess();
  const remaining = remainingAccess.map(({ kind, name }) => `${kind} ${name}`);
  remaining.push(...unchecked.map((cluster) => `the links of ${cluster}`));
  if (remaining.length > 0) {
    toastError(new Error(`These could not be revoked. Sign in again, and remove them: ${remaining.join(", ")}`));
  }
}

export function AccountMenu({ session, onSignedOut }: { session: Session; onSignedOut: () => void }) {
  const name = accountName(session, session.did);
  const confirm: typeof openDialog = (options) => {
    // Hiding the menu moves focus to its button, where the dialog then returns it.
    document.getElementById("account-menu")?.hidePopover();
    openDialog(options);
  };
  const signOut = () =>
    confirm({
      title: "Sign out?",
      description: "The kubeconfigs that you downloaded in this session are revoked. Your clusters keep running.",
      submitLabel: "Sign out",
      submit: () => gateway.deleteSession().then(onSignedOut),
    });
  const endOtherSessions = () => {
    const form = { revokeRegistryTokens: false };
    confirm({
      title: "End other sessions?",
      description:
        "Your other browsers and command lines are signed out, and their kubeconfigs are revoked. " +
        "Your clusters keep running. If a device is lost, also revoke the registry tokens: " +
        "CI jobs and image pull secrets then need new ones.",
      fields: () => (
        <Checkbox state={form} name="revokeRegistryTokens">
          Also revoke all registry tokens
        </Checkbox>
      ),
      submitLabel: "End other sessions",
      destructive: true,
      submit: async () => {
        await gateway.deleteOtherSessions(form);
        toast(form.revokeRegistryTokens ? "Other sessions ended, and registry tokens revoked." : "Other sessions ended.");
      },
    });
  };
  const signOutEverywhere = () => {
    const form = { revokeAll: false };
    confirm({
      title: "Sign out everywhere?",
      description: session.did === OPERATOR_DID ? OPERATOR_SIGN_OUT : SIGN_OUT_EVERYWHERE,
      fields: () => (
        <Checkbox state={form} name="revokeAll">
          A session was stolen: also delete all rented VMs, remove all members, and revoke all tokens, invitations,
          share links, header secrets, SSH keys and the webhook, including those that I created in other accounts
        </Checkbox>
      ),
      submitLabel: "Sign out everywhere",
      destructive: true,
      submit: async () => {
        if (form.revokeAll) await revokeAllAccess();
        else await gateway.revokeIdentity();
        onSignedOut();
      },
    });
  };

  return (
    <>
      <Button variant="quiet" popovertarget="account-menu" aria-label={`Account: ${name}`}>
        <span class="avatar" data-initial={name[0]} aria-hidden="true" />
        <span class="handle">{name}</span>
        <Icon name="chevron" />
      </Button>
      <div id="account-menu" class="account-menu" popover>
        <div class="stack tight">
          <div>
            <h2>{session.handle ?? session.name}</h2>
            {session.did !== OPERATOR_DID && <code class="muted">{session.did}</code>}
          </div>
          <ThemePicker />
        </div>
        <Button variant="quiet" onclick={signOut}>
          Sign out
        </Button>
        <Button variant="quiet" onclick={endOtherSessions}>
          End other sessions
        </Button>
        <Button variant="quiet" onclick={signOutEverywhere}>
          Sign out everywhere
        </Button>
      </div>
    </>
  );
}

/** Renders nothing unless another account is shared with the user. */
export function AccountSwitcher({ state }: { state: AccountState }) {
  const owners = new Map(state.memberships.map((entry) => [entry.owner, accountName(entry, entry.owner)]));
  return (
    owners.size > 0 && (
      <div class="row">
        <label class="inline-label">
          Working in
          <select
            aria-label="Working in"
            value={selectedOwner ?? ""}
            oninput={(event) => location.assign(accountUrl(inputValue(event) || state.did, "/"))}
          >
            <option value="">Your own account</option>
            {[...owners].map(([did, name]) => (
              <option key={did} value={did}>
                {name}
              </option>
            ))}
          </select>
        </label>
        {selectedOwner && <p class="hint">Your role: {describeRoles()}</p>}
      </div>
    )
  );
}

// The page of an invitation link, where a user who has signed in becomes a member.

import type { Session } from "../api/gateway";
import { type Offer, invitations } from "../api/invitations";
import { accountName } from "../api/names";
import { openInAccount } from "../api/selection";
import { Action } from "../core/action";
import { type View, h } from "../core/dom";
import { setTitle } from "../core/router";
import { Button, ButtonLink, Form } from "../ui/controls";
import { ErrorNotice } from "../ui/display";

export function createInvitationPage(session: Session, secret: string, switchAccount: () => void): View {
  const action = new Action();
  let offer: Offer | undefined;
  action.run(async () => (offer = await invitations.get(secret)));

  async function accept() {
    if (!offer) return;
    const { owner, returnTo } = await invitations.accept(secret, offer);
    openInAccount(owner, returnTo);
  }

  setTitle("Invitation");
  return () => (
    <div class="card device">
      <Form onSubmit={() => action.run(accept)}>
        <header>
          <h1>Invitation</h1>
          <p class="muted">You are signed in as {accountName(session, session.did)}.</p>
        </header>
        {offer && (
          <p>
            <strong title={offer.owner}>{accountName(offer, offer.owner)}</strong> invites you to{" "}
            {offer.cluster ? `the cluster ${offer.cluster}` : "their account"}, with the role{" "}
            <strong>{offer.role}</strong>.
          </p>
        )}
        {offer?.returnTo && (
          <p>
            You then continue to <code>{offer.returnTo}</code>.
          </p>
        )}
        <ErrorNotice error={action.error} />
        <footer class="row end">
          <Button onclick={switchAccount}>Use another account</Button>
          {offer ? (
            <Button type="submit" variant="primary" busy={action.busy}>
              Accept
            </Button>
          ) : (
            <ButtonLink href="#/">View your clusters</ButtonLink>
          )}
        </footer>
      </Form>
    </div>
  );
}

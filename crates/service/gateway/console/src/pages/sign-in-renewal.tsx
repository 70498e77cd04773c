// The card that asks for a new sign-in when the gateway can no longer rent for the account, or soon cannot.

import type { Session } from "../api/gateway";
import { startSignIn } from "../api/sign-in";
import { Action } from "../core/action";
import { h } from "../core/dom";
import { formatDate } from "../core/format";
import { Button } from "../ui/controls";
import { Card, ErrorNotice } from "../ui/display";

/** Shared by all pages, because one sign-in serves them all. */
const action = new Action();

export function SignInRenewal({ session, subject }: { session?: Session; subject: string }) {
  const market = session?.market;
  if (!session || !market || !(market.signInRequired || market.signInExpiresSoon)) return undefined;
  const signIn = () => startSignIn({ handle: session.did });
  const cause = market.signInExpiresAt
    ? `Your sign-in ends on ${formatDate(market.signInExpiresAt)}.`
    : "Your sign-in has expired or does not permit renting.";
  return (
    <Card
      title={`Sign in again to ${market.signInRequired ? "rent" : "keep renting"} ${subject}`}
      description={`${cause} Running ${subject} are not affected.`}
      actions={
        <Button variant="primary" busy={action.busy} onclick={() => action.run(signIn)}>
          Sign in again
        </Button>
      }
    >
      <ErrorNotice error={action.error} />
    </Card>
  );
}

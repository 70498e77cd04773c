// The sign-in page, which starts the OAuth flow at an issuer or at the user's PDS, or spends the operator's link.

import { type GatewayDescription, gateway } from "../api/gateway";
import { type SignInDescription, describeSignIn, isVisit, returnUrl, signInByLink, startSignIn } from "../api/sign-in";
import { ResponseError } from "../api/http";
import { publicOrigin } from "../api/session-key";
import { Action } from "../core/action";
import { Fragment, type View, h, redraw } from "../core/dom";
import { currentRoute, setTitle } from "../core/router";
import { Button, Field, Form, bind, focusOnCreate } from "../ui/controls";
import { Brand, ErrorNotice, Notice } from "../ui/display";
import { Snippet } from "../ui/export";

const CONSOLE_COMMAND = "socialweb-computer console";

const CALLBACK_ERRORS = new Map([
  ["SignInDeclined", "The sign-in was cancelled."],
  ["SignInExpired", "The sign-in expired or was started in another browser. Try again."],
  ["Forbidden", "This account is not allowed on this server. Ask the operator for access."],
  ["IdentityRevoked", "This account's access has been revoked. Contact the operator."],
]);

class CallbackError extends Error {
  constructor(readonly code: string) {
    super(CALLBACK_ERRORS.get(code) ?? "The sign-in failed. Try again.");
  }
}

/** Removes the error code of a failed OAuth callback from the URL. Text from the URL is never displayed. */
export function takeCallbackError(): Error | undefined {
  const url = new URL(location.href);
  const code = url.searchParams.get("error");
  if (code === null) return undefined;
  url.searchParams.delete("error");
  history.replaceState(null, "", url);
  return new CallbackError(code);
}

function describePurpose(): string {
  if (location.pathname === "/device") return "confirm a command-line login";
  if (currentRoute().segments[0] === "invitations") return "accept your invitation";
  const url = returnUrl();
  if (url === undefined) return "manage your clusters";
  return isVisit(url) ? "open the private site" : "open the page that you asked for";
}

interface Options {
  notice?: string;
  error?: Error;
  handle?: string;
  linkSecret?: string;
}

export function createSignInPage(options: Options): View {
  setTitle("Sign in");
  const form = options.linkSecret ? createLinkForm(options.linkSecret) : createAccountForm(options);
  return () => (
    <main class="sign-in" tabindex="-1">
      <section>
        <Brand />
        {form()}
      </section>
      <Introduction />
    </main>
  );
}

/** Waits for a click, because a program that previews the link may run this script. */
function createLinkForm(secret: string): View {
  const action = new Action();
  return () => {
    const hasEnded = action.error instanceof ResponseError && action.error.code === "LoginNotFound";
    return (
      <Form onSubmit={() => action.run(() => signInByLink(secret))}>
        <header>
          <h1>{hasEnded ? "This link was used or has expired" : "Sign in"}</h1>
          {!hasEnded && <p class="muted">This link works once, and gives this browser full access to the server.</p>}
        </header>
        {hasEnded ? (
          <ConsoleCommand />
        ) : (
          <>
            <ErrorNotice error={action.error} />
            <Button type="submit" variant="primary" busy={action.busy} afterRender={focusOnCreate}>
              Sign in as operator
            </Button>
          </>
        )}
      </Form>
    );
  };
}

function ConsoleCommand() {
  const hasDestination = location.pathname === "/device" || returnUrl() !== undefined;
  return (
    <div class="stack tight" role="status">
      <p>
        Run this command on the server, and open the link that it prints.{hasDestination && " Then reload this page."}
      </p>
      <Snippet label="the command" text={CONSOLE_COMMAND} />
    </div>
  );
}

/** Links to this page at the gateway's other origin. */
function OtherOriginLink({ origin, label }: { origin: string; label: string }) {
  return (
    <p class="hint">
      <a href={origin + location.pathname + location.search + location.hash}>{label}</a>
    </p>
  );
}

function createAccountForm(options: Options): View {
  const form = { handle: options.handle ?? new URLSearchParams(location.search).get("handle") ?? "" };
  const action = new Action();
  action.error = options.error;
  /** The issuer whose sign-in is starting. */
  let chosenIssuer: string | undefined;
  let description: GatewayDescription = {};
  let methods: SignInDescription | undefined;

  async function load() {
    const code = options.error instanceof CallbackError ? options.error.code : undefined;
    const issuerCode = code !== undefined && !CALLBACK_ERRORS.has(code) ? code : undefined;
    [description, methods] = await Promise.all([gateway.describe(), describeSignIn(issuerCode)]);
    if (methods.errorMessage && action.error === options.error) action.error = new Error(methods.errorMessage);
    redraw();
  }
  // Signing in reports an unreachable server.
  load().catch(() => {
    methods = { issuers: [], atproto: location.origin === publicOrigin };
    redraw();
  });

  function signIn(issuer?: string) {
    if (!action.busy) chosenIssuer = issuer;
    action.run(() => startSignIn(issuer === undefined ? { handle: form.handle } : { issuer }));
  }

  return () => {
    if (!methods) return null;
    // OAuth returns to the public origin, so it cannot start at the operator's.
    const isPublic = location.origin === publicOrigin;
    const issuers = isPublic ? methods.issuers : [];
    const atproto = isPublic && methods.atproto;
    const admitsOthers = atproto || issuers.length > 0;
    return (
      <Form onSubmit={() => signIn()}>
        <header>
          <h1>Sign in</h1>
          {admitsOthers && (
            <p class="muted">
              Use your {issuers.length === 0 ? "atproto account" : "account"} to {describePurpose()}.
            </p>
          )}
        </header>
        {options.notice && <Notice tone="neutral">{options.notice}</Notice>}
        {issuers.map(({ name, label }) => (
          <Button key={name} busy={action.busy && chosenIssuer === name} onclick={() => signIn(name)}>
            Continue with {label}
          </Button>
        ))}
        {atproto && (
          <div key="handle">
            <Field
              id="handle"
              label="Handle"
              placeholder="name.bsky.social"
              autocomplete="username"
              inputmode="url"
              required
              afterRender={focusOnCreate}
              {...bind(form, "handle")}
            />
          </div>
        )}
        <ErrorNotice error={action.error} />
        {atproto && (
          <>
            <Button type="submit" variant="primary" busy={action.busy && chosenIssuer === undefined}>
              Continue
            </Button>
            <p class="hint">
              Next, you approve the sign-in on your account's server. This site never sees your password.
            </p>
          </>
        )}
        {admitsOthers ? (
          <p class="hint">
            The operator signs in with <code>{CONSOLE_COMMAND}</code>.
          </p>
        ) : (
          <ConsoleCommand />
        )}
        {isPublic && methods.operatorOrigin && (
          <OtherOriginLink origin={methods.operatorOrigin} label="Use the operator's session" />
        )}
        {!isPublic && (methods.atproto || methods.issuers.length > 0) && (
          <OtherOriginLink origin={publicOrigin} label="Use another account" />
        )}
        <OperatorLinks description={description} />
      </Form>
    );
  };
}

function OperatorLinks({ description }: { description: GatewayDescription }) {
  const { contact, termsOfService, privacyPolicy } = description;
  const isContactPage = contact !== undefined && /^https?:/.test(contact);
  const links = [
    termsOfService && <a href={termsOfService}>Terms of service</a>,
    privacyPolicy && <a href={privacyPolicy}>Privacy policy</a>,
    contact && <a href={isContactPage ? contact : `mailto:${contact}`}>Contact the operator</a>,
  ].filter(Boolean);
  return links.length > 0 && <p class="hint row">{links}</p>;
}

function Introduction() {
  const steps = "M0 150H80V105H130V60H190V15H280V60H330V105H390V150H480";
  return (
    <aside>
      <h2>Kubernetes that scales to zero.</h2>
      <p>
        Create a cluster and use it with kubectl or Helm. Nodes start when a Pod needs one, and stop when it is done.
      </p>
      <svg viewBox="0 0 480 180" aria-hidden="true">
        <path class="chart-grid" d="M0 15H480M0 60H480M0 105H480M0 150H480" />
        <path class="chart-area" d={steps} />
        <path class="chart-line" d={steps} />
        <text x="80" y="174" text-anchor="middle">
          kubectl apply
        </text>
        <text x="390" y="174" text-anchor="middle">
          back to zero nodes
        </text>
      </svg>
    </aside>
  );
}

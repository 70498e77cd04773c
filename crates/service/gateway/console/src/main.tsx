// The entry point. Shows the console while there is a session, and the sign-in page otherwise.

// This import is first, because it removes secrets from the URL that other modules read.
import { linkSecret } from "./api/session-key";
import { pollAccount } from "./api/account";
import { connection } from "./api/http";
import { removeAccountFromUrl } from "./api/selection";
import { h, mount, redraw } from "./core/dom";
import { drafts } from "./core/storage";
import { unsavedEdits } from "./editor/edit";
import { createShell } from "./pages/shell";
import { createSignInPage, takeCallbackError } from "./pages/sign-in";
import { DialogRegion, closeDialog } from "./ui/dialog";
import { restoreTheme } from "./ui/theme";
import { ToastRegion } from "./ui/toast";

/** How often relative times such as "5s ago" are updated. */
const CLOCK_INTERVAL_MS = 1000;

const session = new AbortController();
const account = pollAccount(session.signal);
const callbackError = takeCallbackError();

let page = createShell(session.signal, account, {
  signedOut: () => {
    drafts.clear();
    unsavedEdits.clear();
    history.replaceState(null, "", "/");
    showSignIn({ notice: "You have signed out." });
  },
  switchAccount: () => {
    removeAccountFromUrl();
    showSignIn({});
  },
});

function showSignIn(options: Parameters<typeof createSignInPage>[0]): void {
  session.abort();
  closeDialog();
  page = createSignInPage(options);
}

connection.onSessionEnded = (denial) => {
  if (session.signal.aborted) return;
  const handle = account.value?.handle;
  if (denial) showSignIn({ error: new Error(denial), handle });
  else showSignIn({ notice: account.value && "Your session has ended. Sign in again to continue.", handle });
};
connection.onServerRestarted = () => {
  if (!session.signal.aborted) showSignIn({ notice: "The server has restarted. Sign in again to continue." });
};

if (callbackError) showSignIn({ error: callbackError });
if (linkSecret) showSignIn({ linkSecret });
// `socialweb-computer login` opens this page for new OAuth tokens, whether or not the browser has a session.
const query = new URLSearchParams(location.search);
if (query.has("renew")) {
  history.replaceState(null, "", "/");
  showSignIn({ notice: "Sign in again to keep renting.", handle: query.get("handle") ?? undefined });
}
window.addEventListener("hashchange", () => {
  closeDialog();
  scrollTo(0, 0);
  redraw();
});
window.addEventListener("beforeunload", (event) => unsavedEdits.size > 0 && event.preventDefault());
setInterval(redraw, CLOCK_INTERVAL_MS);
restoreTheme();
mount(document.body, () => [page(), <DialogRegion />, <ToastRegion />]);

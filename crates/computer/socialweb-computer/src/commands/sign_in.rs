//! `market sign-in` and `market sign-out`, which manage the OAuth session of the commands that act as an `--account`.

pub(super) mod link;
mod sessions;

pub(super) use sessions::Sessions;

use super::answers::Answers;
use super::trust::DirectAccess;
use crate::arguments::trust::{ActingAccountFlags, SignInOptions};
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use atproto::AtIdentifier;
use jiff::Timestamp;
use serde_json::json;
use sessions::RelayedClient;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const RESPONSE_DELIVERY_TIME: Duration = Duration::from_millis(500);

fn selected_account(flags: &ActingAccountFlags) -> Result<&AtIdentifier> {
    ensure!(flags.password_file.is_none(), "this command uses no password; omit --password-file");
    flags.account.as_ref().context("pass --account; to sign in to or out of a gateway, use `login` or `logout`")
}

/// Runs `market sign-in`.
pub(crate) async fn sign_in(paths: &Paths, output: Format, options: SignInOptions) -> Result<ExitCode> {
    let account = selected_account(&options.flags)?;
    let access = DirectAccess::new(paths, &options.flags, account).await?;
    let (sessions, did) = (access.sessions()?, access.did());
    let client = match (options.ingress_relay, sessions.client()?) {
        (Some(relay), Some(stored)) if stored.relay == relay => Some(stored),
        (Some(relay), _) => Some(RelayedClient::generate(relay)),
        (None, stored) => stored,
    };
    let signed_in = Arc::new(Notify::new());
    let notifier = signed_in.clone();
    let server =
        sessions.serve(client.as_ref(), move || notifier.notify_one()).await.map_err(|error| match client {
            Some(_) => error.context("pass another --ingress-relay, or run `market sign-out` to sign in without one"),
            None => error,
        })?;
    let completion = async {
        signed_in.notified().await;
        sessions.set_client(client.as_ref())
    };
    link::sign_in(server.page.url(), &mut Answers::default(), completion).await?;
    let session = server.page.client().session(did).await?;
    let expires_at = session.schedule().ends_at().map(Timestamp::from_second).transpose()?;
    output.print(&json!({"did": did, "handle": session.handle, "expiresAt": expires_at}), || {
        let until = expires_at.map(|time| format!(" until {time}")).unwrap_or_default();
        format!("signed in as {account}{until}\ncommands with --account {account} now need no --password-file")
    })?;
    // The browser has yet to receive the last page.
    tokio::time::sleep(RESPONSE_DELIVERY_TIME).await;
    Ok(ExitCode::SUCCESS)
}

/// Runs `market sign-out`.
pub(crate) async fn sign_out(paths: &Paths, output: Format, flags: ActingAccountFlags) -> Result<ExitCode> {
    let account = selected_account(&flags)?;
    let access = DirectAccess::new(paths, &flags, account).await?;
    let (sessions, did) = (access.sessions()?, access.did());
    let had_session = sessions.has_session();
    let revoke = async {
        let server = sessions.serve(sessions.client()?.as_ref(), || ()).await?;
        anyhow::Ok(server.page.client().revoke(did).await?)
    };
    if let Err(error) = revoke.await {
        eprintln!("warning: the session is deleted here, but not revoked at the account's server: {error:#}");
    }
    sessions.remove_all()?;
    output.print(&json!({"did": did}), || {
        if had_session { format!("signed out of {account}") } else { format!("no session of {account} is stored") }
    })?;
    Ok(ExitCode::SUCCESS)
}

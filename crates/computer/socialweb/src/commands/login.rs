//! `login`, `logout` and `whoami`.
//!
//! These commands manage the CLI's session on a gateway, the public API of a remote server. Login works like the OAuth
//! device flow: the CLI shows a code and polls until the user approves it in a browser. A user has an AT Protocol user
//! name (handle), or a name at an issuer, and a permanent ID (DID). `gateway_nsid` builds the full name of an API method.

mod renting;

pub(super) use renting::warn_about_sign_in;

use super::access_report::Report;
use super::answers::Answers;
use super::sign_in_link;
use super::target::{self, Change, has_local_server};
use crate::arguments::remote::{LoginOptions, LogoutOptions, TargetFlags};
use crate::output::Format;
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{Connection, GatewayUrl, Login, LoginStore, Session, error_name, gateway_nsid, printable};
use anyhow::{Context, Result, ensure};
use atproto::xrpc::Call;
use atproto::{AtIdentifier, Did, Handle, Secret, Url};
use gateway_protocol::version::Version;
use renting::Renting;
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const MAX_POLL_INTERVAL_SECS: u64 = 30;
const MAX_APPROVAL_TIME_SECS: u64 = 1800;

/// A login that the user has yet to approve: the output of `startDeviceLogin`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PendingLogin {
    pub user_code: String,
    device_code: Secret,
    verification_url: Url,
    expires_in: u64,
    interval: u64,
}

#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "camelCase")]
enum PollOutput {
    Pending,
    Approved { token: Secret, did: Did, handle: Option<Handle> },
}

/// Runs `login`.
pub(crate) async fn login(paths: &Paths, output: Format, options: LoginOptions) -> Result<ExitCode> {
    let store = options.remote.config.login_store()?;
    let gateway = options.remote.selected_gateway()?.context("no gateway is selected; pass --gateway URL")?;
    let ca_pem = match &options.certificate_authority {
        Some(file) => {
            Some(std::fs::read_to_string(file).with_context(|| format!("cannot read {} as PEM", file.display()))?)
        }
        None => store.get(&gateway)?.and_then(|login| login.certificate_authority),
    };
    let mut is_new = false;
    let prompt = async |pending: &PendingLogin| {
        is_new = true;
        let link = sign_in_link::display(&pending.verification_url);
        let code = printable(&pending.user_code);
        eprintln!("Open this page in a browser, and approve the code {code}{link}Waiting for approval...");
        Ok(())
    };
    let login = ensure_login(&store, gateway, ca_pem, options.account.as_ref(), prompt).await?;
    let session = Session::new(login)?;
    let account = get_session(&session).await.unwrap_or_default();
    match Renting::of(&account).filter(Renting::needs_renewal) {
        // The page of the code has offered the sign-in. A program that approves codes cannot complete one.
        Some(renting) if is_new => eprintln!("warning: renting {}", renting.describe(&session)),
        Some(renting) => renting::renew(&session, &renting).await?,
        None => {}
    }
    print_login(paths, output, &store, &session.login, account["name"].as_str())
}

/// Returns the saved login if it is still valid. Otherwise runs the device flow and saves the new login. Without an
/// `account`, any account can approve it.
pub async fn ensure_login(
    store: &LoginStore,
    gateway: GatewayUrl,
    ca_pem: Option<String>,
    account: Option<&AtIdentifier>,
    request_approval: impl AsyncFnOnce(&PendingLogin) -> Result<()>,
) -> Result<Login> {
    if let Some(saved) = store.get(&gateway)? {
        let session = Session::new(Login { certificate_authority: ca_pem.clone(), ..saved })?;
        match get_session(&session).await {
            // Replacing a live session would leave kubeconfigs that `logout` cannot revoke.
            Ok(_) => {
                let login = session.login;
                let names = [login.account(), login.did.as_str()];
                ensure!(
                    account.is_none_or(|account| names.contains(&account.to_string().as_str())),
                    "already logged in to {gateway} as {}; log out first, or use another --config directory",
                    login.account()
                );
                store.save(&login)?;
                return Ok(login);
            }
            Err(error) if error_name(&error) == Some("Unauthorized") => {}
            Err(error) => return Err(error),
        }
    }

    let connection = Connection::new(&gateway, ca_pem.as_deref())?;
    let start = Call::procedure(&gateway_nsid("startDeviceLogin")).json(&json!({"handle": account}));
    let pending: PendingLogin = connection.call(&start).await?;
    request_approval(&pending).await?;
    let poll = Call::procedure(&gateway_nsid("pollDeviceLogin")).json(&json!({"deviceCode": pending.device_code}));
    let deadline = Instant::now() + Duration::from_secs(pending.expires_in.min(MAX_APPROVAL_TIME_SECS));
    loop {
        match connection.call(&poll).await {
            Ok(PollOutput::Approved { token, did, handle }) => {
                let login = Login { certificate_authority: ca_pem, handle, ..Login::new(gateway, did, token) };
                store.save(&login)?;
                return Ok(login);
            }
            Ok(PollOutput::Pending) => {}
            Err(error) if error_name(&error).is_none() => eprintln!("warning: {error:#}; retrying"),
            Err(error) => return Err(error),
        }
        ensure!(Instant::now() < deadline, "the code expired before it was approved; run `login` again");
        tokio::time::sleep(Duration::from_secs(pending.interval.clamp(1, MAX_POLL_INTERVAL_SECS))).await;
    }
}

/// Prints the result of a login, and how to select its gateway if that is not the default. `name` is that of a person
/// who signs in through an issuer.
pub fn print_login(
    paths: &Paths,
    output: Format,
    store: &LoginStore,
    login: &Login,
    name: Option<&str>,
) -> Result<ExitCode> {
    let gateway = &login.gateway;
    let is_default = paths.explicit_state().is_none() && !has_local_server(paths) && store.list()?.len() == 1;
    output.print(&json!({"gateway": gateway, "did": login.did, "handle": login.handle}), || {
        let flag = if is_default { String::new() } else { format!(" --gateway {gateway}") };
        let account = printable(name.unwrap_or(login.account()));
        format!("logged in to {gateway} as {account}\nnext: {PROGRAM} cluster create NAME{flag}")
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `logout`.
pub(crate) async fn logout(output: Format, options: LogoutOptions) -> Result<ExitCode> {
    anyhow::ensure!(
        crate::remote::environment_token().is_none(),
        "SOCIALWEB_TOKEN is set; unset it to log out, or end that token with `token revoke`"
    );
    let store = options.remote.config.login_store()?;
    let mut login = store.select(options.remote.selected_gateway()?.as_ref())?;
    login.switch_to(None, None);
    let session = Session::new(login)?;
    if options.others {
        return end_other_sessions(output, &session, options.registry_tokens).await;
    }
    if options.revoke_all {
        return revoke_all(output, &store, &session, options.yes).await;
    }
    let revoked = match session.call::<Value>(&Call::procedure(&gateway_nsid("deleteSession"))).await {
        Ok(response) => response["revokedKubeconfigs"].as_u64().unwrap_or(0),
        Err(error) if error_name(&error) == Some("Unauthorized") => 0,
        Err(error) if options.force => {
            eprintln!("warning: the session and its kubeconfigs stay valid until they expire: {error:#}");
            0
        }
        Err(error) => {
            return Err(error.context("still logged in; --force removes the login without ending the session"));
        }
    };
    let gateway = &session.login.gateway;
    store.remove(gateway)?;
    output.print(&json!({"gateway": gateway, "revokedKubeconfigs": revoked}), || {
        format!("logged out of {gateway}; kubeconfigs revoked: {revoked}")
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn revoke_all(output: Format, store: &LoginStore, session: &Session, is_confirmed: bool) -> Result<ExitCode> {
    const EFFECT: &str = "removes all members, revokes all tokens, links and SSH keys, stops your workloads until \
                          you sign in again, and deletes your rented VMs";
    if !is_confirmed {
        ensure!(std::io::stdin().is_terminal(), "--revoke-all {EFFECT}; pass --yes to confirm");
        let answer = Answers::default().ask(&format!("This {EFFECT}. Continue? (y/n)"), "n").await?;
        ensure!(
            matches!(answer.to_lowercase().as_str(), "y" | "yes"),
            "nothing was revoked; answer `y`, or pass --yes"
        );
    }
    let report: Report = session.call(&Call::procedure(&gateway_nsid("revokeAllAccess"))).await?;
    let gateway = &session.login.gateway;
    store.remove(gateway)?;
    let text = format!("ended all sessions and kubeconfigs on {gateway}{}", report.render());
    output.print(&report, || printable(&text))?;
    ensure!(report.is_complete(), "some access may remain; log in again, and remove what the output lists");
    Ok(ExitCode::SUCCESS)
}

async fn end_other_sessions(output: Format, session: &Session, revoke_registry_tokens: bool) -> Result<ExitCode> {
    let input = json!({"revokeRegistryTokens": revoke_registry_tokens});
    let response: Value = session.call(&Call::procedure(&gateway_nsid("deleteOtherSessions")).json(&input)).await?;
    let kubeconfigs = response["revokedKubeconfigs"].as_u64().unwrap_or(0);
    let tokens = response["revokedRegistryTokens"].as_u64();
    // The sessions have ended, so a failed request only omits the note.
    let listed = session.call::<Value>(&Call::query(&gateway_nsid("listTokens"))).await.unwrap_or_default();
    if listed["tokens"][0].is_object() {
        eprintln!("note: the tokens of pipelines stay valid; if a session was stolen, run `logout --revoke-all`");
    }
    let gateway = &session.login.gateway;
    let fields = json!({"gateway": gateway, "revokedKubeconfigs": kubeconfigs, "revokedRegistryTokens": tokens});
    output.print(&fields, || {
        let ended = format!("ended the other sessions on {gateway}; kubeconfigs revoked: {kubeconfigs}");
        match tokens {
            Some(tokens) => format!("{ended}; registry tokens revoked: {tokens}"),
            None => format!("{ended}\nregistry tokens stay valid; add --registry-tokens to revoke them"),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `whoami`.
pub(crate) async fn whoami(paths: &Paths, output: Format, flags: TargetFlags) -> Result<ExitCode> {
    let session = target::connect(paths, &flags, Change::None).await?;
    let (mut account, gateway_version) = session.describe().await?;
    let gateway_version = gateway_version.map(|version| version.to_string());
    account["clientVersion"] = json!(Version::current().to_string());
    account["gatewayVersion"] = json!(gateway_version);
    account["gateway"] = json!(session.login.gateway);
    if session.login.is_local() {
        account["gateway"] = json!(std::fs::read_to_string(paths.gateway_url()?).ok().as_deref().map(str::trim));
    }
    if let Some(owner) = session.login.owner() {
        account["selectedAccount"] = json!(owner);
        if let Some(usage) = get_usage(&session).await {
            account["selectedUsage"] = usage;
        }
    }
    let mut own_login = session.login.clone();
    own_login.switch_to(None, None);
    if let Some(usage) = get_usage(&Session::new(own_login)?).await {
        account["monthlyUsage"] = usage;
    }
    let text = |field: &str| printable(account[field].as_str().unwrap_or("-"));
    output.print(&account, || {
        let label = if account["name"].is_string() { "name:" } else { "handle:" };
        let mut lines = vec![
            format!("{label:14}{}", text(label.trim_end_matches(':'))),
            format!("did:          {}", text("did")),
            format!("gateway:      {}", text("gateway")),
            format!("versions:     client {}, gateway {}", Version::current(), text("gatewayVersion")),
        ];
        if !session.login.is_local() {
            lines.push(format!("expires:      {}", text("expiresAt")));
        }
        if session.login.owner().is_none() {
            lines.extend(super::usage::summarize_quota(&account));
            lines.extend(super::usage::summarize_for_owner(&account["monthlyUsage"]));
        } else if account["selectedUsage"].is_object() {
            lines.extend(super::usage::summarize_quota(&account["selectedUsage"]["quota"]));
            lines.extend(super::usage::summarize_for_owner(&account["selectedUsage"]));
        } else {
            lines.push("usage:        unknown; reading it needs a role in the whole account".to_owned());
        }
        lines.extend(Renting::of(&account).map(|renting| format!("renting:      {}", renting.describe(&session))));
        if session.login.owner().is_some() {
            let selected = session.login.selected_account();
            lines.push(format!("commands use the account of {selected}; `member switch` returns to your own"));
        }
        lines.join("\n")
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn get_usage(session: &Session) -> Option<Value> {
    match session.call::<Value>(&Call::query(&gateway_nsid("getUsage"))).await {
        Ok(usage) => Some(usage),
        // A pipeline's token and a member of single clusters cannot read it.
        Err(error) if error_name(&error) == Some("Forbidden") => None,
        Err(error) => {
            eprintln!("warning: cannot read this month's usage: {error:#}");
            None
        }
    }
}

async fn get_session(session: &Session) -> Result<Value> {
    Ok(session.describe().await?.0)
}

//! Decides whether a command uses the local server or a saved login. `docs/guides/remote.md` states the rules.
//!
//! Flags take precedence over environment variables. With neither, the local server is used, unless it has never run
//! and the user is logged in to a gateway. The client always uses a login.

use super::cluster::Backend;
use crate::arguments::remote::{RemoteFlags, TargetFlags};
use crate::paths::Paths;
use crate::program::{PROGRAM, is_client};
use crate::remote::{Login, Session, environment_token};
use anyhow::{Result, bail, ensure};
use std::io::IsTerminal;
use std::time::Duration;

/// How long to wait before concluding that there is no local server. A script may have just started the server in the
/// background for the first time.
const FIRST_START_DELAY: Duration = Duration::from_millis(250);

/// The subject that a command changes, if a change on the wrong server would do harm.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    None,
    Cluster(&'a str),
    /// The members, the tokens, the registry or the webhook.
    Account,
}

enum Target {
    /// The user selected the local server.
    Local,
    /// The user selected nothing, and the local server is the default.
    LocalByDefault,
    Gateway(Box<Login>),
}

/// Whether a server has ever used the state directory. An unreadable directory counts as used.
pub(super) fn has_local_server(paths: &Paths) -> bool {
    !is_client() && paths.state().is_ok_and(|state| state.join("store").try_exists().unwrap_or(true))
}

/// Connects to the server that the flags select. If the local server is only the default, this fails for a `change`
/// that the user could have meant for one of their logins.
pub(super) async fn connect(paths: &Paths, flags: &TargetFlags, change: Change<'_>) -> Result<Session> {
    let TargetFlags { local, remote } = flags;
    // Clap misses a conflict between global flags on either side of the subcommand.
    ensure!(!local || remote.gateway.is_none(), "--local cannot be used with --gateway");
    let target = if *local { Target::Local } else { select(paths, remote).await? };
    let is_default = matches!(target, Target::LocalByDefault);
    match (target, change) {
        (Target::Gateway(login), _) => return Session::new(*login),
        (Target::LocalByDefault, Change::None) => print_default_notice(remote),
        (Target::LocalByDefault, Change::Cluster(name)) => ensure_unambiguous(remote, name).await?,
        (Target::LocalByDefault, Change::Account) => {
            if let Some(Login { gateway, .. }) = saved_logins(remote).first() {
                bail!(
                    "this host has a server, and you are logged in to {gateway}; pass --local or --gateway {gateway}"
                );
            }
        }
        (Target::Local, _) => {}
    }
    match Session::local(paths).await {
        Err(error) if is_default && !has_local_server(paths) => {
            bail!("{error:#}\nYou are not logged in to another server; run `{PROGRAM} login HANDLE --gateway URL`")
        }
        result => result,
    }
}

/// Selects the target of a command that has no `--local` flag.
async fn select(paths: &Paths, flags: &RemoteFlags) -> Result<Target> {
    if is_client() {
        let login = flags.config.login_store()?.select(flags.selected_gateway()?.as_ref())?;
        return Ok(Target::Gateway(Box::new(login)));
    }
    let state = paths.explicit_state();
    // Clap fills `state` from either the `--state` flag or the environment variable. A value that differs from the
    // variable must come from the flag.
    let has_state_flag =
        state.is_some_and(|state| std::env::var_os("SOCIALWEB_STATE").is_none_or(|value| value != state));
    if has_state_flag {
        ensure!(flags.gateway.is_none(), "--state selects the local server, so it cannot be used with --gateway");
        return Ok(Target::Local);
    }
    if let Some(gateway) = flags.selected_gateway()? {
        ensure!(
            flags.gateway.is_some() || state.is_none(),
            "SOCIALWEB_STATE and SOCIALWEB_GATEWAY are both set; pass --local or --gateway {gateway}"
        );
        return Ok(Target::Gateway(Box::new(flags.config.login_store()?.select(Some(&gateway))?)));
    }
    // A pipeline that has lost its gateway variable must not act on the server of its host.
    ensure!(environment_token().is_none(), "SOCIALWEB_TOKEN needs SOCIALWEB_GATEWAY or --gateway; or pass --local");
    if state.is_some() {
        return Ok(Target::Local);
    }
    if !has_local_server(paths) && !saved_logins(flags).is_empty() {
        tokio::time::sleep(FIRST_START_DELAY).await;
        if !has_local_server(paths) {
            return Ok(Target::Gateway(Box::new(flags.config.login_store()?.select(None)?)));
        }
    }
    Ok(Target::LocalByDefault)
}

/// Fails if `name` could also mean a cluster on a gateway.
async fn ensure_unambiguous(flags: &RemoteFlags, name: &str) -> Result<()> {
    for login in saved_logins(flags) {
        let gateway = login.gateway.clone();
        let choice = format!("pass --local or --gateway {gateway}");
        match Backend::new(Session::new(login)?).find_visible(name).await {
            Ok(None) => {}
            Ok(Some(_)) => bail!("the local server is the default, but {gateway} has a cluster {name:?}; {choice}"),
            Err(_) => bail!("cannot check whether {gateway} also has a cluster {name:?}; {choice}"),
        }
    }
    Ok(())
}

/// Reminds an interactive user who is logged in that the command does not use the gateway.
fn print_default_notice(flags: &RemoteFlags) {
    if std::io::stderr().is_terminal()
        && let Some(login) = saved_logins(flags).first()
    {
        eprintln!("note: using the local server; pass --gateway {} to use your login", login.gateway);
    }
}

/// Errors are only warnings, because local commands do not need a configuration directory.
fn saved_logins(flags: &RemoteFlags) -> Vec<Login> {
    let Ok(store) = flags.config.login_store() else { return Vec::new() };
    store.list().inspect_err(|error| eprintln!("warning: {error:#}")).unwrap_or_default()
}

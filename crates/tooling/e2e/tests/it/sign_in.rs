//! How gateways, bidders and commands sign in to an account's server (PDS), and stay signed in. No test boots a VM.

mod gateway_tokens;
mod headless;

use anyhow::{Context, Result, ensure};
use atproto::oauth::schedule::Lifetimes;
use e2e::gateway::{PASSWORD, block_on};
use e2e::market::{Network, TENANT_HANDLE};
use e2e::{Artifacts, Cli, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use vault::{Expected, Vault};

const HANDLE: &str = "account1.test";
const VOUCH: &str = "sh.tangled.graph.vouch";
const DAY_SECS: i64 = 86_400;
/// The limits under which no refresh token is valid.
const NO_REFRESH: Lifetimes = Lifetimes::new(Duration::ZERO, Duration::ZERO);

/// Returns the flags with which a `market` command acts as [`HANDLE`].
fn account_flags(network: &Network) -> String {
    let mut flags = network.flags();
    flags.retain(|flag| !flag.starts_with("--market-relay"));
    format!("--account {HANDLE} {}", flags.join(" "))
}

/// Returns the number of days until a time in a command's output, rounded up.
fn days_until(time: &Value) -> Result<i64> {
    let time: jiff::Timestamp = time.as_str().context("the time is missing")?.parse()?;
    Ok((time.as_second() - atproto::jwt::now() + DAY_SECS - 1) / DAY_SECS)
}

/// Moves the sign-in of the OAuth session below `prefix` into the past. The server must be stopped.
fn backdate_sign_in(state: &Path, prefix: &str, days: i64) -> Result<()> {
    block_on(async {
        let vault = crate::renting::open_vault(state)?;
        let path = vault.list(prefix).await?.pop().context("no session is stored")?;
        let mut session: Value = serde_json::from_slice(vault.get(&path).await?.context("it is gone")?.value.expose())?;
        session["signed_in_at"] = (atproto::jwt::now() - days * DAY_SECS).into();
        vault.put(&path, session.to_string().as_bytes(), Expected::Any).await?;
        Ok(())
    })
}

#[test]
fn commands_share_one_password_session_and_do_not_repeat_a_refused_password() -> Result<()> {
    let lifetime = Duration::from_secs(2);
    let network = Network::local_with(Ipv4Addr::LOCALHOST, |options| options.access_token_lifetime = lifetime)?;
    for handle in [HANDLE, TENANT_HANDLE] {
        block_on(network.local.ensure_account(handle, PASSWORD))?;
    }
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let sign_ins = || network.local.rate_limit_usage().sign_ins;
    let flags = format!("{} --password-file password", account_flags(&network));
    let vouch = format!("market vouch add {TENANT_HANDLE} {flags}");

    fs::write(cli.home().join("password"), "wrong")?;
    cli.run(&vouch)?.expect_error("cannot sign in as")?;
    let mut runs = 1;
    until("a command that does not send the password", WAIT_TIMEOUT, || {
        runs += 1;
        Ok(cli.run(&vouch)?.expect_error("cannot sign in as")?.contains("not sent again") && sign_ins() < runs)
    })?;

    let refused = sign_ins();
    fs::write(cli.home().join("password"), PASSWORD)?;
    cli.output(&vouch)?;
    std::thread::sleep(lifetime);
    // The access token has expired, and the PDS ends a session whose refresh token it sees twice.
    let commands: Result<Vec<_>> = (0..4).map(|_| cli.stream(&vouch)).collect();
    for command in commands? {
        let (status, text) = command.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "{text}");
    }
    let points = network.local.rate_limit_usage().write_points;
    let _rental = cli.stream(&format!("vm run {flags} --market-relay {} -- true", network.local.relay_url()))?;
    until("the rental's first record", WAIT_TIMEOUT, || Ok(network.local.rate_limit_usage().write_points > points))?;
    assert_eq!(sign_ins() - refused, 1);
    Ok(())
}

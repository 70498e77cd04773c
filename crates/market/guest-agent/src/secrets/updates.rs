//! Fetches the secrets again when the requester sends `secretsUpdated`. After a failure, the files keep their content.

use super::{SecretFile, mark_ready, obtain, parse_ready_file, request_sealed, write};
use crate::{Agent, files};
use durable_files::remove_if_exists;
use futures_util::FutureExt;
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::guest_secrets::{CONFIG_FILE_NAME, Config, READY_PATH, REQUEST_PATH};
use market_protocol::records::guest::{SecretsReport, SecretsSource, SecretsUpdated};
use runtime::BoxError;
use std::fs;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The script with which the VMs of other requesters call `getSecrets`.
const SCRIPT_PATH: &str = "/usr/local/bin/setup-secrets.sh";
/// Holds the sequence number of the last applied event, because the bidder replays its log after a restart.
const CURSOR_PATH: &str = "/var/lib/socialweb-guest-agent/secrets-cursor";
const UPDATE_TIMEOUT: Duration = Duration::from_secs(600);

/// Serves a VM that has only a script. Other requesters write no configuration unless they allow sealed secrets.
pub(crate) async fn follow_without_config(agent: Agent) -> Result<(), BoxError> {
    let has_config = agent.path(CONFIG_DIRECTORY).join(CONFIG_FILE_NAME).try_exists()?;
    if has_config || !agent.path(SCRIPT_PATH).try_exists()? {
        return Ok(());
    }
    let config = Config { get_secrets: true, ..Config::default() };
    follow(&agent, &config).await
}

pub(super) async fn follow(agent: &Agent, config: &Config) -> Result<(), BoxError> {
    let cursor = fs::read_to_string(agent.path(CURSOR_PATH)).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let mut events = agent.events();
    loop {
        let mut event = events.next().await;
        if event.seq <= cursor || event.parse::<SecretsUpdated>().is_none() {
            continue;
        }
        // One fetch covers all changes that have been announced so far.
        while let Some(newer) = events.next().now_or_never() {
            event = newer;
        }
        match timeout(UPDATE_TIMEOUT, update(agent, config)).await {
            Ok(Ok(report)) => {
                agent.control_plane().publish(&report).await?;
                files::write_with_parents(&agent.path(CURSOR_PATH), event.seq.to_string().as_bytes())?;
            }
            Ok(Err(error)) => tracing::error!(%error, "cannot update the VM's secrets"),
            Err(_) => tracing::error!("cannot update the VM's secrets, because the requester has not sent them"),
        }
    }
}

async fn update(agent: &Agent, config: &Config) -> Result<SecretsReport, BoxError> {
    if config.relies_on_script() {
        return run_script(agent, config).await;
    }
    let (via, secrets) = obtain(agent, config).await?.ok_or("the configuration names no source of secrets")?;
    apply(agent, via, &secrets)
}

async fn run_script(agent: &Agent, config: &Config) -> Result<SecretsReport, BoxError> {
    remove_if_exists(&agent.path(REQUEST_PATH))?;
    let status = Command::new(agent.path(SCRIPT_PATH)).env("SECRETS_REFETCH", "1").kill_on_drop(true).status().await?;
    let has_given_up = agent.path(REQUEST_PATH).try_exists()?;
    if has_given_up && config.allows_sealed() {
        let secrets = request_sealed(agent).await?;
        return apply(agent, SecretsSource::Sealed, &secrets);
    }
    if has_given_up || !status.success() {
        return Err(format!("{SCRIPT_PATH} has not fetched them ({status})").into());
    }
    let count = fs::read_to_string(agent.path(READY_PATH)).ok().and_then(|text| parse_ready_file(&text).count);
    Ok(SecretsReport { via: SecretsSource::GetSecrets, count, revision: None })
}

/// Does not retry a failed write, which would block the change that corrects its path.
fn apply(agent: &Agent, via: SecretsSource, secrets: &[SecretFile]) -> Result<SecretsReport, BoxError> {
    for secret in secrets {
        write(&agent.path("/"), secret).map_err(|error| format!("cannot write {}: {error}", secret.path))?;
    }
    Ok(mark_ready(agent, via, secrets)?)
}

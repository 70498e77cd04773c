//! Obtains the VM's secret files from the requester, and reports when they are written.
//!
//! The agent calls the requester over a link, or leaves the call to a script in the user data. If the call fails and the
//! requester has allowed it, the agent publishes a key, and the requester publishes the secrets sealed to it.

pub(crate) mod updates;

use crate::{Agent, files};
use bytes::Bytes;
use durable_files::{AtomicFile, Durability};
use http::{Request, header};
use links::{Endpoint, SecretKey, Ticket};
use market_protocol::guest_secrets::{
    CONFIG_FILE_NAME, Config, FALLBACK_SEALED, GET_SECRETS_PATH, READY_PATH, REQUEST_PATH,
};
use market_protocol::records::guest::{PublicKey, Secrets, SecretsReport, SecretsRequested, SecretsSource};
use market_protocol::sealing::Identity;
use runtime::{Backoff, BackoffOptions, BoxError};
use serde::Deserialize;
use serde_json::Value;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Exists once this boot's first report is published. The requester could mistake a copy for the report of a change.
const REPORTED_PATH: &str = "/run/socialweb-guest-agent/secrets.reported";
const FALLBACK_DELAY: Duration = Duration::from_secs(90);
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const MAX_MODE: u32 = 0o600;
const RETRY: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(200), max: Duration::from_secs(5), factor: 2.0, jitter: 0.2 };

#[derive(Deserialize)]
struct SecretFile {
    path: String,
    value: String,
    /// The permissions in octal.
    mode: Option<String>,
    /// The version of all files. Only the first file has it, and only if they can change.
    #[serde(default)]
    revision: Value,
}

/// Writes the secrets once per boot and after each change. A restart of the agent keeps the edits that users have made.
pub(crate) async fn run(agent: Agent, config: Config) -> Result<(), BoxError> {
    if config.relies_on_script() {
        tokio::select! {
            written = wait_until_written(&agent) => written?,
            requested = files::wait_until_exists(agent.path(REQUEST_PATH)), if config.allows_sealed() => requested?,
        }
    }
    let report = match fs::read_to_string(agent.path(READY_PATH)) {
        Ok(text) => parse_ready_file(&text),
        Err(_) => {
            let Some((via, secrets)) = obtain(&agent, &config).await? else {
                tracing::warn!("{CONFIG_FILE_NAME} names no source of secrets that this agent supports");
                return Ok(());
            };
            write_with_retries(&agent, &secrets).await;
            mark_ready(&agent, via, &secrets)?
        }
    };
    if !agent.path(REPORTED_PATH).try_exists()? {
        agent.control_plane().publish(&report).await?;
        files::write_with_parents(&agent.path(REPORTED_PATH), b"")?;
    }
    updates::follow(&agent, &config).await
}

/// Writes [`READY_PATH`], and returns the report for the requester.
fn mark_ready(agent: &Agent, via: SecretsSource, secrets: &[SecretFile]) -> io::Result<SecretsReport> {
    let count = secrets.len();
    let source = if via == SecretsSource::Sealed { FALLBACK_SEALED } else { "getSecrets" };
    files::write_with_parents(&agent.path(READY_PATH), format!("{source} {count}\n").as_bytes())?;
    tracing::info!(count, source, "wrote the VM's secrets");
    let revision = secrets.first().and_then(|secret| secret.revision.as_str());
    let revision = revision.filter(|revision| revision.len() <= SecretsReport::MAX_REVISION_BYTES);
    Ok(SecretsReport { via, count: count.try_into().ok(), revision: revision.map(str::to_owned) })
}

/// Waits until the agent or the requester's script has written the secrets.
pub(crate) async fn wait_until_written(agent: &Agent) -> io::Result<()> {
    files::wait_until_exists(agent.path(READY_PATH)).await
}

/// Reads the content of [`READY_PATH`]. A requester's script may leave out the number, or both fields.
fn parse_ready_file(text: &str) -> SecretsReport {
    let mut fields = text.split_whitespace();
    let via = if fields.next() == Some(FALLBACK_SEALED) { SecretsSource::Sealed } else { SecretsSource::GetSecrets };
    SecretsReport { via, count: fields.next().and_then(|count| count.parse().ok()), revision: None }
}

async fn obtain(agent: &Agent, config: &Config) -> Result<Option<(SecretsSource, Vec<SecretFile>)>, BoxError> {
    if let Some(ticket) = &config.ticket {
        let deadline = if config.allows_sealed() { FALLBACK_DELAY } else { Duration::MAX };
        if let Ok(secrets) = timeout(deadline, fetch(agent, config, ticket.parse()?)).await {
            return Ok(Some((SecretsSource::GetSecrets, secrets?)));
        }
    }
    if !config.allows_sealed() {
        return Ok(None);
    }
    Ok(Some((SecretsSource::Sealed, request_sealed(agent).await?)))
}

/// Calls `getSecrets` until it succeeds.
async fn fetch(agent: &Agent, config: &Config, ticket: Ticket) -> Result<Vec<SecretFile>, BoxError> {
    let relays: Vec<_> = ticket.relays().cloned().collect();
    let _forwarders = agent.forward_loopback(relays.iter().map(|relay| &**relay));
    let options = links::Options { relays, relay_ca_pem: config.relay_ca_pem.clone(), ..links::Options::default() };
    let endpoint = Endpoint::bind(SecretKey::generate(), options).await?;
    let client = endpoint.client(ticket);
    let secrets = runtime::retry(
        RETRY,
        || get_secrets(agent, config, &client),
        |error, attempts| {
            if attempts.should_log() {
                tracing::warn!(%error, "cannot fetch the VM's secrets; retrying");
            }
            true
        },
    )
    .await;
    runtime::spawn(async move { endpoint.close().await });
    secrets
}

async fn get_secrets(agent: &Agent, config: &Config, client: &links::Client) -> Result<Vec<SecretFile>, BoxError> {
    let token = agent.control_plane().token(&config.audience).await?;
    let request = Request::get(format!("{GET_SECRETS_PATH}/{}", config.contract))
        .header(header::AUTHORIZATION, format!("Bearer {}", token.expose()))
        .body(Bytes::new())?;
    let response = links::http::send(client, links::http::ALPN, request, MAX_RESPONSE_BYTES).await?;
    if !response.status().is_success() {
        let error: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        return Err(format!("the requester answered with {}: {}", response.status(), error["message"]).into());
    }
    // The parser's message could quote a secret.
    Ok(serde_json::from_slice(response.body()).map_err(|_| "the requester's response is not a list of files")?)
}

/// Asks for sealed secrets with an ephemeral key. The agent discards it, so the VM cannot decrypt the record later.
async fn request_sealed(agent: &Agent) -> Result<Vec<SecretFile>, BoxError> {
    let identity = Identity::generate();
    let mut events = agent.events();
    agent.control_plane().publish(&PublicKey::new(Secrets::KEY_TAG, &identity)).await?;
    agent.control_plane().publish(&SecretsRequested {}).await?;
    loop {
        match identity.open_json(&events.next_of::<Secrets>().await.ciphertext) {
            Ok(secrets) => return Ok(secrets),
            Err(error) => tracing::info!(%error, "skipping a sealed message"),
        }
    }
}

/// Retries with the same secrets, because asking again could publish another sealed copy.
async fn write_with_retries(agent: &Agent, secrets: &[SecretFile]) {
    let mut backoff = Backoff::new(RETRY);
    for secret in secrets {
        while let Err(error) = write(&agent.path("/"), secret) {
            if (backoff.attempts() + 1).is_power_of_two() {
                tracing::error!(%error, path = secret.path, "cannot write a secret; retrying");
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

/// Replaces a file under `root` atomically. At no time can anyone but its owner read it.
fn write(root: &Path, secret: &SecretFile) -> io::Result<()> {
    let path = Path::new(&secret.path);
    let is_valid = path.is_absolute() && !path.components().any(|component| component == Component::ParentDir);
    let directory = match path.parent() {
        Some(directory) if is_valid => files::under(root, directory),
        _ => return Err(io::Error::other("the path must be absolute, without `..`")),
    };
    let mode = secret.mode.as_ref().map_or(Ok(MAX_MODE), |mode| u32::from_str_radix(mode, 8));
    let mode = mode.map_err(|_| io::Error::other("the mode must be an octal number"))? & MAX_MODE;
    // A directory such as /etc/app can also hold files that other users need.
    DirBuilder::new().recursive(true).mode(0o755).create(&directory)?;
    AtomicFile::new(files::under(root, path)).mode(mode).durability(Durability::None).write(secret.value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn secret(path: &str, mode: Option<&str>) -> SecretFile {
        SecretFile { path: path.into(), value: "value".into(), mode: mode.map(String::from), revision: Value::Null }
    }

    #[test]
    fn a_secret_is_never_readable_by_others() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("etc/app/token");
        for (mode, expected) in [(None, 0o600), (Some("0400"), 0o400), (Some("4755"), 0o600)] {
            write(root.path(), &secret("/etc/app/token", mode)).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, expected);
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "value");
    }

    #[test]
    fn a_failed_write_leaves_no_file() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        for (path, mode) in [("token", None), ("/", None), ("/etc/../token", None), ("/etc", None), ("/a", Some("rw"))]
        {
            assert!(write(root.path(), &secret(path, mode)).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}

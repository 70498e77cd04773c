//! Runs the checks on a schedule, and notifies the operator when the number of a check's errors changes.
//!
//! The last reported counts, and the times since which checks are unknown, are in files of the state directory. A restart
//! then repeats and resets nothing, and a repair that needs a restart is reported. They are not in the store, whose failure
//! must be reported too.

use super::transitions::{Change, States};
use super::{Checks, Finding, Phases};
use crate::{NotificationConfig, NotificationTarget};
use anyhow::{Context, Result, ensure};
use atproto::HttpOptions;
use durable_files::{AtomicFile, ignore_not_found};
use jiff::Timestamp;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use server_base::webhook::WebhookClient;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

const CHECK: &str = "notifications";
const COUNTS_FILE: &str = "notified-errors.json";
const UNKNOWN_FILE: &str = "unknown-checks.json";
const UNACKNOWLEDGED_FILE: &str = "unacknowledged-notifications.json";
/// The notifier reports a change only if it still holds after this time, so that a restart or one lost packet causes no
/// notification.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(30);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The command inherits only these variables, because others can hold the server's secrets.
const COMMAND_VARIABLES: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

/// Runs the checks, and delivers the notifications.
pub struct Notifier {
    settings: NotificationConfig,
    client: WebhookClient,
    state_dir: PathBuf,
    phases: Phases,
    /// The cause, if a delivery has failed in the last run.
    failure: Mutex<Option<String>>,
}

impl Notifier {
    /// Also adds the check that reports a failed delivery. `private_ca` is PEM, and may be empty.
    pub fn new(
        settings: NotificationConfig,
        state_dir: PathBuf,
        private_ca: &str,
        checks: &Checks,
        phases: Phases,
    ) -> Arc<Self> {
        let notifier = Arc::new(Self {
            settings,
            client: webhook_client(private_ca),
            state_dir,
            phases,
            failure: Mutex::default(),
        });
        let checked = notifier.clone();
        checks.register(CHECK, move || {
            let fix = "check the receiver of --notify-url or --notify-command";
            let failure = checked.failure.lock().clone();
            let warn = |cause| Finding::warning(CHECK, format!("the last notification failed: {cause}"), fix);
            std::future::ready(Vec::from_iter(failure.map(warn)))
        });
        notifier
    }

    /// Runs until it is cancelled.
    pub async fn run(&self, checks: &Checks) {
        let mut states = States::new(
            self.load(COUNTS_FILE).await,
            self.load(UNKNOWN_FILE).await,
            self.load(UNACKNOWLEDGED_FILE).await,
        );
        loop {
            let interval = self.settings.interval;
            tokio::time::sleep(if states.is_confirming { interval.min(CONFIRMATION_DELAY) } else { interval }).await;
            let phase_before = self.phases.current();
            let results = server_base::findings::periodic::run(checks.run_each()).await;
            let phase = phase_before.min(self.phases.current());
            let last_unknown_since = states.unknown_since.clone();
            let changes = states.update(results, phase, Timestamp::now());
            if states.unknown_since != last_unknown_since {
                self.save(UNKNOWN_FILE, &states.unknown_since).await;
            }
            let mut failure = None;
            for change in changes {
                if states.unacknowledged.insert(change.check.clone()) {
                    self.save(UNACKNOWLEDGED_FILE, &states.unacknowledged).await;
                }
                match self.deliver(&notification(&change)).await {
                    Ok(()) => {
                        states.set_notified(&change);
                        self.save(COUNTS_FILE, &states.notified).await;
                        self.save(UNACKNOWLEDGED_FILE, &states.unacknowledged).await;
                    }
                    Err(error) => failure = Some(format!("{error:#}")),
                }
            }
            if let Some(error) = &failure {
                tracing::warn!(error, "cannot deliver a notification; retrying after the next run of the checks");
            }
            *self.failure.lock() = failure;
        }
    }

    async fn deliver(&self, notification: &Value) -> Result<()> {
        match &self.settings.target {
            NotificationTarget::Webhook(url) => self.client.post(url, notification).await,
            NotificationTarget::Command(program) => run_command(program, format!("{notification}\n")).await,
        }
    }

    async fn load<T: DeserializeOwned + Default>(&self, file: &str) -> T {
        let read = async {
            let Some(json) = ignore_not_found(tokio::fs::read(self.state_dir.join(file)).await)? else {
                return Ok(T::default());
            };
            anyhow::Ok(serde_json::from_slice(&json)?)
        };
        read.await.unwrap_or_else(|error| {
            tracing::warn!(%error, file, "cannot read the state of the notifications, so some may be repeated");
            T::default()
        })
    }

    async fn save(&self, file: &str, state: &(impl Serialize + Sync)) {
        let file = self.state_dir.join(file);
        let json = json!(state).to_string();
        let written = runtime::spawn_blocking(move || AtomicFile::new(file).write(json)).await;
        if let Err(error) = written.map_err(std::io::Error::other).flatten() {
            tracing::warn!(%error, "cannot record a notification, so a restart may repeat it");
        }
    }
}

/// `text` is the field that chat services show.
fn notification(change: &Change) -> Value {
    let Change { check, errors, is_configured } = change;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let (event, state) = if !errors.is_empty() {
        ("error", "fails")
    } else if *is_configured {
        ("resolved", "has no errors any more")
    } else {
        ("resolved", "is no longer configured")
    };
    let mut lines = vec![format!("socialweb-computer on {host}: the check {check} {state}")];
    for error in errors {
        lines.push(format!("{}. Fix: {}", error.message, error.fix.as_deref().unwrap_or_default()));
    }
    let time = Timestamp::now();
    json!({"event": event, "check": check, "host": host, "time": time, "findings": errors, "text": lines.join("\n")})
}

/// The operator's webhook may be in any network, and may have a certificate from the CA of `--link-relay-ca`.
fn webhook_client(private_ca: &str) -> WebhookClient {
    WebhookClient::new(HttpOptions {
        allowed_networks: ["0.0.0.0/0", "::/0"].map(|network| network.parse().expect("it is a network")).into(),
        extra_roots: CertificateDer::pem_slice_iter(private_ca.as_bytes()).flatten().collect(),
        ..HttpOptions::default()
    })
}

async fn run_command(program: &Path, json: String) -> Result<()> {
    let mut command = tokio::process::Command::new(program);
    command.env_clear().envs(COMMAND_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
    let finished = async {
        if let Some(mut input) = child.stdin.take() {
            // The program need not read its input. Its exit status decides.
            let _ = input.write_all(json.as_bytes()).await;
        }
        child.wait().await
    };
    let status = tokio::time::timeout(COMMAND_TIMEOUT, finished).await;
    let status = status.with_context(|| format!("{} did not exit within {COMMAND_TIMEOUT:?}", program.display()))??;
    ensure!(status.success(), "{} ended with {status}", program.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_exit_status_of_a_command_decides() {
        run_command(Path::new("/bin/cat"), "{}".to_owned()).await.unwrap();
        let error = run_command(Path::new("/bin/false"), "{}".to_owned()).await.unwrap_err();
        assert_eq!(error.to_string(), "/bin/false ended with exit status: 1");
    }
}

//! Runs the checks on a schedule, and notifies the operator when the number of a check's errors changes.
//!
//! A check is *failing* if it has an error, *unknown* if it could not observe its subject, and otherwise *ok*. An unknown
//! result resolves no error, and counts as one after [`MAX_UNKNOWN_TIME`].
//!
//! Errors are counted instead of compared, because their messages contain times. The last reported counts, and the times
//! since which checks are unknown, are in files of the state directory. A restart then repeats and resets nothing, and a
//! repair that needs a restart is reported. They are not in the store, whose failure must be reported too.

use super::{Checks, Finding, Severity};
use crate::config::{Config, NotificationConfig, NotificationTarget};
use crate::webhook::WebhookClient;
use anyhow::{Context, Result, ensure};
use atproto::HttpOptions;
use durable_files::{AtomicFile, ignore_not_found};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

const CHECK: &str = "notifications";
const COUNTS_FILE: &str = "notified-errors.json";
const UNKNOWN_FILE: &str = "unknown-checks.json";
const MAX_UNKNOWN_TIME: SignedDuration = SignedDuration::from_mins(15);
/// The notifier reports a change only if it still holds after this time, so that a restart or one lost packet causes no
/// notification.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(30);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The command inherits only these variables, because others can hold the server's secrets.
const COMMAND_VARIABLES: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];

/// The numbers of errors, by the name under which a check is registered.
type Counts = BTreeMap<String, usize>;

#[derive(Debug, PartialEq, Eq)]
enum Action {
    None,
    Confirm,
    Notify,
}

/// Decides on a check that has `current` errors. `previous` is their number in the run before. The two need not be equal,
/// because an outage can grow in each run.
fn decide(notified: usize, previous: Option<usize>, current: usize) -> Action {
    if current == notified {
        Action::None
    } else if previous.is_some_and(|previous| previous.cmp(&notified) == current.cmp(&notified)) {
        Action::Notify
    } else {
        Action::Confirm
    }
}

/// Returns the findings that count as errors, or `None` if the check keeps its `notified` count. `unknown_time` is how
/// long it has had an unknown finding.
fn errors_of(
    mut findings: Vec<Finding>,
    notified: usize,
    unknown_time: Option<SignedDuration>,
) -> Option<Vec<Finding>> {
    let is_overdue = unknown_time.is_some_and(|time| time >= MAX_UNKNOWN_TIME);
    findings.retain(|finding| finding.severity == Severity::Error || (finding.unknown && is_overdue));
    (unknown_time.is_none() || findings.len() >= notified).then_some(findings)
}

pub(super) struct Notifier {
    settings: NotificationConfig,
    client: WebhookClient,
    state_dir: PathBuf,
    /// The cause, if a delivery has failed in the last run.
    failure: Mutex<Option<String>>,
}

impl Notifier {
    /// Also adds the check that reports a failed delivery.
    pub(super) fn new(settings: NotificationConfig, config: &Config, checks: &Checks) -> Arc<Self> {
        let state_dir = config.state_dir.clone();
        let notifier =
            Arc::new(Self { settings, client: webhook_client(config), state_dir, failure: Mutex::default() });
        let checked = notifier.clone();
        checks.register(CHECK, move || {
            let fix = "check the receiver of --notify-url or --notify-command";
            let failure = checked.failure.lock().clone();
            let warn = |cause| Finding::warning(CHECK, format!("the last notification failed: {cause}"), fix);
            std::future::ready(Vec::from_iter(failure.map(warn)))
        });
        notifier
    }

    /// Runs until it is cancelled. A check that is not registered keeps its reported state.
    pub(super) async fn run(&self, checks: &Checks) {
        let mut notified: Counts = self.load(COUNTS_FILE).await;
        let mut unknown_since: BTreeMap<String, Timestamp> = self.load(UNKNOWN_FILE).await;
        let mut previous = Counts::new();
        let mut is_confirming = true;
        loop {
            let interval = self.settings.interval;
            tokio::time::sleep(if is_confirming { interval.min(CONFIRMATION_DELAY) } else { interval }).await;
            is_confirming = false;
            let mut failure = None;
            let results = server_base::findings::periodic::run(checks.run_each()).await;
            let now = Timestamp::now();
            let last_unknown_since = unknown_since.clone();
            for (check, findings) in results {
                let mut unknown_time = None;
                if findings.iter().any(|finding| finding.unknown) {
                    unknown_time = Some(now.duration_since(*unknown_since.entry(check.to_owned()).or_insert(now)));
                } else {
                    unknown_since.remove(check);
                }
                let notified_count = notified.get(check).copied().unwrap_or(0);
                let Some(errors) = errors_of(findings, notified_count, unknown_time) else {
                    previous.remove(check);
                    continue;
                };
                match decide(notified_count, previous.insert(check.to_owned(), errors.len()), errors.len()) {
                    Action::None => {}
                    Action::Confirm => is_confirming = true,
                    Action::Notify => match self.deliver(&notification(check, &errors)).await {
                        Ok(()) => {
                            notified.insert(check.to_owned(), errors.len());
                            self.save(COUNTS_FILE, &notified).await;
                        }
                        Err(error) => failure = Some(format!("{error:#}")),
                    },
                }
            }
            if unknown_since != last_unknown_since {
                self.save(UNKNOWN_FILE, &unknown_since).await;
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
fn notification(check: &str, errors: &[Finding]) -> Value {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let (event, state) = if errors.is_empty() { ("resolved", "has no errors any more") } else { ("error", "fails") };
    let mut lines = vec![format!("socialweb-computer on {host}: the check {check} {state}")];
    for error in errors {
        lines.push(format!("{}. Fix: {}", error.message, error.fix.as_deref().unwrap_or_default()));
    }
    let time = Timestamp::now();
    json!({"event": event, "check": check, "host": host, "time": time, "findings": errors, "text": lines.join("\n")})
}

/// The operator's webhook may be in any network, and may have a certificate from the CA of `--link-relay-ca`.
fn webhook_client(config: &Config) -> WebhookClient {
    let private_ca = config.link.as_ref().and_then(|link| link.relay_ca_pem.as_deref()).unwrap_or_default();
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

    #[test]
    fn only_a_change_that_lasts_for_two_runs_is_reported() {
        let mut notified = 0;
        let mut previous = None;
        let mut reported = Vec::new();
        for count in [0, 1, 0, 1, 1, 1, 0, 1, 2, 2, 0, 0, 0, 3, 4] {
            if decide(notified, previous.replace(count), count) == Action::Notify {
                notified = count;
                reported.push(count);
            }
        }
        assert_eq!(reported, [1, 2, 0, 4]);
    }

    #[test]
    fn an_unknown_result_resolves_nothing_and_fails_when_it_lasts() {
        let unknown = Finding::unknown(CHECK, "", "");
        let error = Finding::error(CHECK, "", "");
        let warning = Finding::warning(CHECK, "", "");
        for (findings, notified, minutes, expected) in [
            (vec![&warning], 1, None, Some(0)),
            (vec![&unknown], 0, Some(14), Some(0)),
            (vec![&unknown], 1, Some(14), None),
            (vec![&unknown, &error], 0, Some(0), Some(1)),
            (vec![&unknown, &warning], 0, Some(15), Some(1)),
            (vec![&unknown], 2, Some(15), None),
        ] {
            let unknown_time = minutes.map(SignedDuration::from_mins);
            let errors = errors_of(findings.iter().copied().cloned().collect(), notified, unknown_time);
            assert_eq!(errors.map(|errors| errors.len()), expected, "{findings:?} after {notified}");
        }
    }

    #[tokio::test]
    async fn the_exit_status_of_a_command_decides() {
        run_command(Path::new("/bin/cat"), "{}".to_owned()).await.unwrap();
        let error = run_command(Path::new("/bin/false"), "{}".to_owned()).await.unwrap_err();
        assert_eq!(error.to_string(), "/bin/false ended with exit status: 1");
    }
}

//! The daemon's thread that notifies the operator when an incident, such as a crash loop, opens or closes.
//!
//! Each service (target) has a configuration file, its binding, which can name a program and a webhook. Both receive
//! the same JSON message. Failed notifications are retried.

use super::shared::{BoxError, Daemon};
use crate::config::binding;
use crate::config::bindings::{BindingError, check_trusted};
use crate::store::IncidentEntry;
use crate::system::command::{CancelToken, Deadline};
use idunn_runtime::unix_millis;
use reqwest::header::CONTENT_TYPE;
use reqwest::{NoProxy, Proxy, Url};
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use transport::{http_client, roots, tls};

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Discord rejects a longer message.
const MAX_CONTENT_CHARS: usize = 2000;

const NOTIFY_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs until the daemon exits.
pub(super) fn run(daemon: &Daemon) {
    loop {
        let needs_retry = send_pending(daemon).unwrap_or_else(|error| {
            tracing::warn!("incidents: {}", runtime::error_chain(&*error));
            true
        });
        let resync_interval = daemon.options.resync_interval;
        daemon.notifier_signal.wait(&[], if needs_retry { RETRY_INTERVAL } else { resync_interval });
    }
}

/// Updates the incident log and sends pending notifications. Returns whether any need a retry.
fn send_pending(daemon: &Daemon) -> Result<bool, BoxError> {
    let states = daemon.state_store.targets()?.records;
    daemon.incidents.update(states.values(), unix_millis())?;
    let mut needs_retry = false;
    for record in daemon.incidents.entries()?.into_iter().filter(|record| !record.is_notified()) {
        tracing::warn!(target = %record.target(), closed = record.closed_at().is_some(), "incident: {}", record.text());
        // Use the current binding, so that an edit takes effect immediately.
        let result = match daemon.bindings.of(record.target()) {
            Ok(binding) => binding.incidents.as_ref().map_or(Ok(()), |incidents| notify(incidents, &record)),
            // Without a binding there is no destination.
            Err(BindingError::Unknown { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(()) => daemon.incidents.mark_notified(&record)?,
            Err(error) => {
                needs_retry = true;
                tracing::warn!(target = %record.target(), "cannot send the incident notification: {}", runtime::error_chain(&*error));
            }
        }
    }
    Ok(needs_retry)
}

/// Chat services show `text`, except Discord, which shows `content`.
fn message(record: &IncidentEntry) -> Value {
    let text = record.text();
    let content: String = text.chars().take(MAX_CONTENT_CHARS).collect();
    json!({
        "target": record.target(),
        "state": if record.closed_at().is_some() { "closed" } else { "open" },
        "text": text,
        "content": content,
        "allowed_mentions": {"parse": []},
        "opened_at_unix_millis": record.opened_at(),
        "closed_at_unix_millis": record.closed_at(),
    })
}

/// Notifies every configured channel. One success is enough, so that a broken channel does not cause repeated
/// notifications on the other.
fn notify(channels: &binding::Incidents, record: &IncidentEntry) -> Result<(), BoxError> {
    let message = message(record).to_string();
    let program_result = channels.command.split_first().map(|(program, arguments)| {
        check_trusted(Path::new(program.as_str()))?;
        let mut command = Command::new(program.as_str());
        command.args(arguments.iter().map(|argument| argument.as_str()));
        run_with_stdin(&mut command, message.as_bytes())
    });
    let webhook_result = channels.webhook_file.as_ref().map(|file| post_webhook(file.as_path(), &message));
    let results: Vec<Result<(), BoxError>> = program_result.into_iter().chain(webhook_result).collect();
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    let errors: Vec<String> = errors.map(|error| runtime::error_chain(&**error)).collect();
    if !errors.is_empty() && errors.len() == results.len() {
        return Err(errors.join("; ").into());
    }
    errors
        .iter()
        .for_each(|reason| tracing::warn!(target = %record.target(), "one notification channel failed: {reason}"));
    Ok(())
}

/// Posts a message to the URL in `file`. The URL is a secret, so no error contains it, and no redirect is followed.
fn post_webhook(file: &Path, message: &str) -> Result<(), BoxError> {
    let url = fs::read_to_string(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    let url: Url = url.trim().parse().map_err(|error| format!("{} has no valid URL: {error}", file.display()))?;
    let mut builder = http_client::builder(tls::client(roots::host())).user_agent(http_client::USER_AGENT);
    if let Some(proxy) = proxy_for(&url) {
        builder = builder.proxy(Proxy::all(proxy).map_err(reqwest::Error::without_url)?.no_proxy(NoProxy::from_env()));
    }
    let client = builder.timeout(NOTIFY_TIMEOUT).build()?;
    let request = client.post(url).header(CONTENT_TYPE, "application/json").body(message.to_owned());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async { request.send().await?.error_for_status().map(drop) });
    // Do not wait for a name lookup that has outlasted the timeout.
    runtime.shutdown_background();
    Ok(result.map_err(reqwest::Error::without_url)?)
}

/// Returns the daemon's proxy for a URL. The variables have the same precedence as for Git.
fn proxy_for(url: &Url) -> Option<String> {
    let names: &[&str] = match url.scheme() {
        "https" => &["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"],
        _ => &["http_proxy", "all_proxy", "ALL_PROXY"],
    };
    names.iter().filter_map(|name| std::env::var(name).ok()).find(|proxy| !proxy.is_empty())
}

fn run_with_stdin(command: &mut Command, input: &[u8]) -> Result<(), BoxError> {
    command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").current_dir("/");
    command.envs(crate::system::command::proxy_variables());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // The message fits in the pipe buffer, so this does not block. A program that ignores stdin may still succeed.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
    let result = wait_for_exit(&mut child);
    if result.is_err() {
        let _ = child.kill();
        let _ = child.wait();
    }
    result
}

fn wait_for_exit(child: &mut Child) -> Result<(), BoxError> {
    let deadline = Deadline::new(NOTIFY_TIMEOUT, CancelToken::default());
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("the notification program failed: {status}").into()),
            None => deadline.check()?,
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::http::{self, Response};
    use idunn_promotion::{Condition, Incident};

    #[test]
    fn one_working_channel_is_enough() {
        let opened = crate::daemon::now().unwrap();
        let incident = Incident { condition: Condition::Unresponsive, opened };
        let record = IncidentEntry::State(crate::store::IncidentRecord::new("lantern".parse().unwrap(), incident));
        for (program, delivered) in [("/bin/true", true), ("/bin/false", false), ("/nonexistent", false)] {
            let text = format!("command = [{program:?}]\nwebhook_file = \"/nonexistent\"");
            let channels: binding::Incidents = toml::from_str(&text).unwrap();
            assert_eq!(notify(&channels, &record).is_ok(), delivered, "{program}");
        }
    }

    #[test]
    fn a_webhook_gets_the_message_and_its_url_stays_secret() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            http::serve(
                &listener,
                |_| None,
                |request| {
                    let is_json = request.header("content-type") == Some("application/json");
                    let is_expected = is_json && request.path == "/hook?token=hidden" && request.body == "{}";
                    Ok(if is_expected { Response::text("ok\n") } else { Response::forbidden("no\n") })
                },
            )
        });
        let directory = test_support::tempdir();
        let file = directory.path().join("url");
        fs::write(&file, format!("http://{address}/hook?token=hidden\n")).unwrap();
        post_webhook(&file, "{}").unwrap();
        let error = runtime::error_chain(&*post_webhook(&file, "[]").unwrap_err());
        assert!(error.contains("403") && !error.contains("hidden"), "{error}");
    }

    #[test]
    fn discord_gets_the_text_without_mentions() {
        let incident = Incident { condition: Condition::Unresponsive, opened: crate::daemon::now().unwrap() };
        let record = IncidentEntry::State(crate::store::IncidentRecord::new("lantern".parse().unwrap(), incident));
        let message = message(&record);
        assert!(message["content"].is_string());
        assert_eq!(message["content"], message["text"]);
        assert_eq!(message["allowed_mentions"], json!({"parse": []}));
    }
}

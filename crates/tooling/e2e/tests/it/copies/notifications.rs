//! The operator's webhook hears of a failing backup, and of its repair.

use super::write_s3_credentials;
use anyhow::{Result, ensure};
use axum::http::StatusCode;
use axum::{Json, Router, routing};
use e2e::gateway::block_on;
use e2e::{Mode, S3Server, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};

mod long {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    fn a_wrong_s3_secret_notifies_once_and_so_does_its_repair() -> Result<()> {
        let (sender, received) = mpsc::channel();
        let is_up = Arc::new(AtomicBool::new(false));
        let webhook_is_up = is_up.clone();
        let receive = move |Json(notification): Json<Value>| async move {
            if !webhook_is_up.load(Ordering::Relaxed) {
                return StatusCode::BAD_GATEWAY;
            }
            // Other checks can fail on the host that runs the test.
            if notification["check"] == "backups" {
                let _ = sender.send(notification);
            }
            StatusCode::NO_CONTENT
        };
        let (address, webhook) = block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let address = listener.local_addr()?;
            let router = Router::new().route("/secret-path", routing::post(receive));
            anyhow::Ok((address, runtime::spawn(axum::serve(listener, router).into_future())))
        })?;

        let (s3, directory) = (S3Server::start()?, tempfile::tempdir()?);
        let credentials = write_s3_credentials(directory.path())?;
        let wrong_credentials = fs::read_to_string(&credentials)?.replace(S3Server::SECRET_ACCESS_KEY, "wrong");
        fs::write(&credentials, &wrong_credentials)?;
        let flags = [
            format!("--backup-to=s3://{}/server", S3Server::BUCKET),
            format!("--backup-s3-endpoint={}", s3.endpoint()),
            format!("--backup-s3-credentials-file={}", credentials.display()),
            format!("--notify-url=http://{address}/secret-path"),
            "--notify-interval=1s".to_owned(),
            "--max-local-nodes=0".to_owned(),
        ];
        let env = TestEnv::with_mode(Mode::InProcess, &flags.each_ref().map(String::as_str))?;
        let doctor = || env.root_kubectl().output(&["get", "--raw", "/doctor"]);
        until("the failed delivery", WAIT_TIMEOUT, || Ok(doctor()?.contains("the webhook responded with 502")))?;
        ensure!(!doctor()?.contains("secret-path"), "doctor reveals the webhook's path");
        is_up.store(true, Ordering::Relaxed);
        let failure = received.recv_timeout(WAIT_TIMEOUT)?;
        ensure!(failure["event"] == "error" && failure["findings"][0]["severity"] == "error", "{failure}");
        let is_acknowledged = || {
            let record = fs::read_to_string(env.directory().join("state/unacknowledged-notifications.json"))?;
            anyhow::Ok(!record.contains("backups"))
        };
        until("the record of the notification", WAIT_TIMEOUT, || {
            let record = fs::read_to_string(env.directory().join("state/notified-errors.json"));
            Ok(record.is_ok_and(|record| record.contains("backups")) && is_acknowledged()?)
        })?;

        env.stop()?;
        write_s3_credentials(directory.path())?;
        env.start()?;
        let repair = received.recv_timeout(WAIT_TIMEOUT)?;
        ensure!(repair["event"] == "resolved", "{repair}");

        // The last backup is recent now, so only the repository shows the next failure.
        until("the record of the repair", WAIT_TIMEOUT, || {
            let record: Value = serde_json::from_slice(&fs::read(env.directory().join("state/notified-errors.json"))?)?;
            Ok(record["backups"] == 0 && is_acknowledged()?)
        })?;
        env.stop()?;
        fs::write(&credentials, wrong_credentials)?;
        env.start()?;
        let failure = received.recv_timeout(WAIT_TIMEOUT)?;
        ensure!(failure["findings"][0].to_string().contains("cannot look for the last backup"), "{failure}");
        env.teardown()?;
        webhook.abort();
        ensure!(received.try_recv().is_err(), "a notification was repeated");
        Ok(())
    }
}

//! Where the server reports the errors that its checks find.

use anyhow::{Result, ensure};
use atproto::Url;
use std::path::PathBuf;
use std::time::Duration;

/// The receiver of notifications.
#[derive(Clone)]
pub enum NotificationTarget {
    /// A URL that receives a POST request. Its path can be a secret.
    Webhook(Url),
    /// The absolute path of a program, which reads a notification from its standard input.
    Command(PathBuf),
}

/// Runs the checks of `doctor` on a schedule, and reports each change of their errors.
#[derive(Clone)]
pub struct NotificationConfig {
    pub(crate) target: NotificationTarget,
    pub(crate) interval: Duration,
}

impl NotificationConfig {
    /// Validates the settings. `interval` is the time between two runs of the checks.
    pub fn new(target: NotificationTarget, interval: Duration) -> Result<Self> {
        ensure!(!interval.is_zero(), "--notify-interval must be at least 1s");
        match &target {
            NotificationTarget::Webhook(url) => {
                ensure!(matches!(url.scheme(), "http" | "https"), "--notify-url must start with https:// or http://");
                ensure!(
                    url.username().is_empty() && url.password().is_none(),
                    "--notify-url cannot have a user name or a password; use --notify-command to authenticate"
                );
            }
            NotificationTarget::Command(program) => ensure!(
                rustix::fs::access(program, rustix::fs::Access::EXEC_OK).is_ok(),
                "--notify-command {} is not executable; run `chmod +x` on it",
                program.display()
            ),
        }
        Ok(Self { target, interval })
    }
}

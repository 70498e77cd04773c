//! The `--notify-*` flags of `serve`.

use super::{existing_file, units};
use anyhow::{Context, Result};
use clap::Args;
use doctor::{NotificationConfig, NotificationTarget};
use std::path::{PathBuf, absolute};
use std::time::Duration;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Notifications")]
pub(crate) struct NotificationFlags {
    /// Webhook that receives a JSON POST when a check of `doctor` starts or stops failing
    #[arg(long, value_name = "URL", conflicts_with = "notify_command")]
    notify_url: Option<String>,
    /// Program that receives each notification as JSON on its standard input, instead of a webhook
    #[arg(long, value_name = "FILE", value_parser = existing_file)]
    notify_command: Option<PathBuf>,
    /// Time between two runs of the checks, if notifications are enabled
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::seconds)]
    notify_interval: u32,
}

impl NotificationFlags {
    /// Returns `None` without a webhook or a command.
    pub(crate) fn config(&self) -> Result<Option<NotificationConfig>> {
        let target = match (&self.notify_url, &self.notify_command) {
            // The parser of the arguments would print an invalid URL, which can contain a secret.
            (Some(url), _) => NotificationTarget::Webhook(url.parse().context("--notify-url is not a valid URL")?),
            (None, Some(program)) => NotificationTarget::Command(absolute(program)?),
            (None, None) => return Ok(None),
        };
        NotificationConfig::new(target, Duration::from_secs(self.notify_interval.into())).map(Some)
    }
}

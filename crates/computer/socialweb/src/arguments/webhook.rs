//! Arguments of the `webhook` commands.

use super::remote::TargetFlags;
use clap::{Args, Subcommand};

#[derive(Args, Debug)]
pub struct WebhookOptions {
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(subcommand)]
    pub(crate) command: WebhookCommand,
}

#[derive(Subcommand, Debug)]
pub(crate) enum WebhookCommand {
    /// Send a test notification to a URL, and make it your account's webhook
    Set {
        /// An HTTPS URL, or - to read it from standard input, which keeps it out of the shell's history
        url: String,
    },
    /// Show the host of your webhook, and whether the last delivery failed
    Get,
    /// Remove your webhook
    #[command(visible_alias = "rm")]
    Delete,
}

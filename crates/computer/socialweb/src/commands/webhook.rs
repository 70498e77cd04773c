//! The `webhook` commands, which manage the URL to which the server sends an account's notifications.

use super::target::{self, Change};
use super::token::Author;
use crate::arguments::webhook::{WebhookCommand, WebhookOptions};
use crate::output::Format;
use crate::paths::Paths;
use crate::program::PROGRAM;
use crate::remote::{gateway_nsid, printable};
use anyhow::{Context, Result};
use atproto::xrpc::Call;
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::{BufRead as _, Read as _};
use std::process::ExitCode;

const MAX_INPUT_BYTES: u64 = 16 << 10;

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, options: WebhookOptions) -> Result<ExitCode> {
    let WebhookOptions { target: flags, command } = options;
    let change = if matches!(command, WebhookCommand::Get) { Change::None } else { Change::Account };
    let session = target::connect(paths, &flags, change).await?;
    match command {
        WebhookCommand::Set { url } => {
            let url = if url == "-" { read_line()? } else { url };
            let call = Call::procedure(&gateway_nsid("putWebhook")).json(&json!({"url": url}));
            let webhook: Value = session.call(&call).await?;
            output.print(&webhook, || format!("{}, which has accepted a test notification", describe(&webhook)))?;
        }
        WebhookCommand::Get => {
            let webhook: Value = session.call(&Call::query(&gateway_nsid("getWebhook"))).await?;
            output.print(&webhook, || describe(&webhook))?;
        }
        WebhookCommand::Delete => {
            let result: Value = session.call(&Call::procedure(&gateway_nsid("deleteWebhook"))).await?;
            let text = if result["deleted"] == true { "removed the webhook" } else { "there was no webhook" };
            output.print(&result, || text.to_owned())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn read_line() -> Result<String> {
    let mut line = String::new();
    let mut input = std::io::stdin().lock().take(MAX_INPUT_BYTES);
    input.read_line(&mut line).context("cannot read the URL from standard input")?;
    Ok(line.trim().to_owned())
}

fn describe(webhook: &Value) -> String {
    let Some(origin) = webhook["origin"].as_str() else {
        return format!("no webhook; set one with `{PROGRAM} webhook set URL`");
    };
    let mut destination = format!("notifications go to {}", printable(origin));
    if let Ok(author) = Author::deserialize(&webhook["author"]) {
        destination.push_str(&format!(", which {} has set", printable(&author.describe())));
    }
    match webhook["lastError"].as_str() {
        Some(error) => format!("{destination}\nthe last delivery failed: {}", printable(error)),
        None => destination,
    }
}

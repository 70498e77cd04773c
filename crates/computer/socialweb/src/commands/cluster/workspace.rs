//! `workspace kubeconfig`.

use super::Backend;
use crate::arguments::workspace::{WorkspaceCommand, WorkspaceKubeconfigOptions};
use crate::commands::target::{self, Change};
use crate::kubeconfig::{self, Access};
use crate::output::Format;
use crate::paths::Paths;
use crate::remote::{gateway_nsid, printable};
use anyhow::{Context, Result};
use atproto::xrpc::Call;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs one of the commands.
pub(crate) async fn run(paths: &Paths, output: Format, command: WorkspaceCommand) -> Result<ExitCode> {
    let WorkspaceCommand::Kubeconfig(options) = command;
    let WorkspaceKubeconfigOptions { path, file, lifetime, target: flags } = *options;
    let backend = Backend::new(target::connect(paths, &flags, Change::None).await?);
    let login = &backend.session.login;
    let call = Call::procedure(&gateway_nsid("getWorkspaceKubeconfig"));
    let response: Value = backend.session.call(&call.json(&json!({"ttlSeconds": lifetime, "path": path}))).await?;
    let context = path.unwrap_or_else(|| format!("workspace:{}", login.account()));
    // A gateway's kubeconfig is never passed on as it is, because a kubeconfig can make kubectl run commands.
    let access = response["kubeconfig"].as_str().and_then(Access::parse);
    let access = access.context("the response contains no valid kubeconfig")?;
    let text = kubeconfig::render(&context, &access.url, &access.ca_pem, backend.user_name(), &access.credential);
    write_kubeconfig(output, &text, file, lifetime)
}

/// Prints a kubeconfig that is valid for `lifetime` seconds, or merges it into `file`.
pub fn write_kubeconfig(output: Format, text: &str, file: Option<PathBuf>, lifetime: u32) -> Result<ExitCode> {
    match file {
        None => output.print(&json!({"kubeconfig": text}), || printable(text))?,
        Some(file) => {
            let context = kubeconfig::merge_into_file(&file, text)?;
            output.print(&json!({"file": file.to_string_lossy(), "context": context}), || {
                let file = file.display();
                let minutes = lifetime.div_ceil(60);
                printable(&format!("wrote {file}, valid for {minutes} minutes; its current context is {context}"))
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

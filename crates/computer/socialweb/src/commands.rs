//! The commands that both programs have.

mod access_report;
pub mod answers;
mod app;
pub mod cluster;
mod deploy;
mod invitation;
pub mod login;
mod member;
mod registry;
pub mod requests;
mod secret;
pub mod sign_in_link;
pub mod signals;
mod ssh_key;
pub mod stdio;
mod target;
mod token;
pub mod transfer;
pub mod usage;
pub mod vm;
mod webhook;

use crate::arguments::ClientCommand;
use crate::output::{Format, write_line};
use crate::paths::Paths;
use crate::program::{self, PROGRAM};
use anyhow::Result;
use serde_json::json;
use std::process::ExitCode;

/// Runs one of the commands.
pub async fn run(paths: &Paths, output: Format, command: ClientCommand) -> Result<ExitCode> {
    match command {
        ClientCommand::Deploy(options) => deploy::run(paths, output, *options).await,
        ClientCommand::App(options) => app::run(paths, output, *options).await,
        ClientCommand::Cluster(options) => cluster::run(paths, output, *options).await,
        ClientCommand::Secret(options) => secret::run(paths, output, *options).await,
        ClientCommand::Registry(options) => registry::run(paths, output, options).await,
        ClientCommand::Workspace(command) => cluster::workspace::run(paths, output, command).await,
        ClientCommand::Login(options) => login::login(paths, output, options).await,
        ClientCommand::Logout(options) => login::logout(output, options).await,
        ClientCommand::Whoami(flags) => login::whoami(paths, output, flags).await,
        ClientCommand::Member(options) => member::run(paths, output, options).await,
        ClientCommand::Token(options) => token::run(paths, output, options).await,
        ClientCommand::SshKey(options) => ssh_key::run(output, options).await,
        ClientCommand::Webhook(options) => webhook::run(paths, output, options).await,
    }
}

/// Prints the versions of the program and of the Kubernetes API.
pub fn version(output: Format) -> Result<ExitCode> {
    let version = env!("CARGO_PKG_VERSION");
    output.print(&json!({"version": version, "kubernetes": "v1.36"}), || {
        format!("{PROGRAM} {version} (Kubernetes API v1.36)")
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the completion script for the commands in `tree`.
pub fn completion(shell: clap_complete::Shell, mut tree: clap::Command) -> Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut tree, program::name(), &mut script);
    write_line(String::from_utf8_lossy(&script).trim_end())?;
    Ok(ExitCode::SUCCESS)
}

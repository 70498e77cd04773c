//! `admin backup secret`, and the keys that a recovery secret opens. The secret never leaves this process.

use super::repository::call;
use crate::arguments::backup::SecretCommand;
use crate::output::Format;
use crate::paths::Paths;
use anyhow::{Context, Result, ensure};
use http::Method;
use rustix::fs::{MemfdFlags, Mode};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::json;
use std::fs::File;
use std::io::{BufRead, IsTerminal, Read, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use transfers::backups::RecoverySecret;

const MAX_LINE_BYTES: u64 = 4096;
const CONFIRMED: &str = "the recovery secret is confirmed; with the repository, it restores this server on any host";

/// Runs a subcommand of `admin backup secret`.
pub(super) async fn run(paths: &Paths, output: Format, command: SecretCommand) -> Result<()> {
    match command {
        SecretCommand::Create => {
            let secret = create(paths).await?.text();
            output.print(&json!({"secret": secret.expose()}), || secret.expose().to_owned())?;
            eprintln!(
                "Keep this recovery secret off this host, for example in a password manager. It is not shown again.\n\
                 Then run `socialweb-computer admin backup secret confirm --state {}`.",
                paths.state()?.display()
            );
            Ok(())
        }
        SecretCommand::Confirm => {
            confirm(paths).await?;
            output.print(&json!({"confirmed": true}), || CONFIRMED.to_owned())
        }
    }
}

/// Shows a new secret on the terminal, and asks for it.
pub(crate) async fn create_and_confirm(paths: &Paths) -> Result<()> {
    let secret = create(paths).await?.text();
    eprintln!(
        "\nA restore needs this recovery secret. Keep it off this host, for example in a password manager. It is not \
         shown again.\n\n  {}\n",
        secret.expose()
    );
    confirm(paths).await?;
    eprintln!("{CONFIRMED}");
    Ok(())
}

async fn create(paths: &Paths) -> Result<RecoverySecret> {
    let secret = RecoverySecret::generate();
    send_public_key(paths, "backups/secret/create", &secret).await?;
    Ok(secret)
}

async fn confirm(paths: &Paths) -> Result<()> {
    let secret = read("paste the recovery secret, or pass it on standard input")?;
    send_public_key(paths, "backups/secret/confirm", &secret).await
}

async fn send_public_key(paths: &Paths, operation: &str, secret: &RecoverySecret) -> Result<()> {
    let recipient = secret.recipient();
    call(paths, "storing the keys", Method::POST, operation, &[("recipient", &recipient)]).await.map(drop)
}

/// Reads the secret from standard input. `advice` is the error if there is none.
pub(super) fn read(advice: &'static str) -> Result<RecoverySecret> {
    let input = std::io::stdin();
    let mut line = String::new();
    let mut read_line = || input.lock().take(MAX_LINE_BYTES).read_line(&mut line);
    let result = if input.is_terminal() {
        let original = tcgetattr(&input)?;
        let mut silent = original.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&input, OptionalActions::Now, &silent)?;
        eprint!("Recovery secret: ");
        let result = read_line();
        tcsetattr(&input, OptionalActions::Now, &original)?;
        eprintln!();
        result
    } else {
        read_line()
    };
    result.context("cannot read the recovery secret")?;
    ensure!(!line.trim().is_empty(), advice);
    RecoverySecret::parse(&line)
}

/// A key file that a recovery secret has opened.
pub(super) struct RecoveredKeys {
    pub(super) secret: RecoverySecret,
    pub(super) key_file: vault::Secret,
}

impl RecoveredKeys {
    /// Parses the file without writing it to a disk.
    pub(super) fn keys(&self) -> Result<Vec<vault::Key>> {
        let mut file = File::from(rustix::fs::memfd_create("keys", MemfdFlags::CLOEXEC)?);
        rustix::fs::fchmod(&file, Mode::RUSR | Mode::WUSR)?;
        file.write_all(self.key_file.expose())?;
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        vault::read_key_file(Path::new(&path), None).context("the repository has an invalid key file")
    }
}

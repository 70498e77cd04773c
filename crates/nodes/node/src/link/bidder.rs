//! The services that a rented node needs from its *bidder*, the third party that runs its VM and rents it to the
//! cluster's owner (the *tenant*).
//!
//! The bidder issues *workload tokens*, which are JWTs that identify the VM. It also publishes the VM's address, which
//! tells the tenant that the VM has started.

use super::login::GuestClient;
use durable_files::{AtomicFile, Durability};
use node_api::GuestBoot;
use runtime::BoxError;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// The script that other bidders install in their guests. `token AUDIENCE` prints a workload token.
const LOGIN_SCRIPT: &str = "/usr/local/bin/guest-login.sh";
const LOGIN_SCRIPT_TIMEOUT: Duration = Duration::from_secs(120);

/// The file whose content other bidders publish as the guest's address.
const ADDRESS_FILE: &str = "/run/guest-fqdn";

/// The interface to the bidder.
pub(crate) enum Bidder {
    /// This project's bidder, whose HTTP API the agent calls directly.
    Native(Box<GuestClient>),
    /// Another implementation, which has added its own scripts to a cloud image.
    Foreign,
}

impl Bidder {
    /// Creates a client that registers a new key with the single-use `bind_secret`.
    pub(crate) fn native(guest: &GuestBoot, bind_secret: String) -> Result<Self, BoxError> {
        Ok(Self::Native(Box::new(GuestClient::new(guest.clone(), bind_secret)?)))
    }

    pub(super) async fn workload_token(&self, audience: &str) -> Result<String, BoxError> {
        match self {
            Self::Native(client) => client.workload_token(audience).await,
            Self::Foreign => run_login_script(Path::new(LOGIN_SCRIPT), audience).await,
        }
    }

    pub(super) async fn report_address(&self, address: &str) -> Result<(), BoxError> {
        match self {
            Self::Native(client) => client.report_address(address).await,
            Self::Foreign => {
                // The bidder's script polls for the file, and must not see it partly written.
                let file = AtomicFile::new(ADDRESS_FILE).temporary_extension("new").mode_with_umask(0o666);
                Ok(file.durability(Durability::None).write(format!("{address}\n"))?)
            }
        }
    }
}

pub(super) async fn run_login_script(script: &Path, audience: &str) -> Result<String, BoxError> {
    let name = script.display();
    let mut command = tokio::process::Command::new(script);
    command.args(["token", audience]).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(LOGIN_SCRIPT_TIMEOUT, command.output())
        .await
        .map_err(|_| format!("{name} timed out"))?
        .map_err(|error| format!("cannot run {name}, which the bidder must install: {error}"))?;
    let last_line = |bytes| String::from_utf8_lossy(bytes).trim().lines().last().unwrap_or_default().to_owned();
    let token = last_line(&output.stdout);
    if !output.status.success() || token.is_empty() {
        return Err(format!("{name} returned no token ({}): {}", output.status, last_line(&output.stderr)).into());
    }
    Ok(token)
}

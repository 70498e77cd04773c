//! The files of a *slot*: a numbered directory that holds at most one unfinished rental.
//!
//! | File | Writer | Content |
//! | --- | --- | --- |
//! | `lock` | | Locked by the process that runs the slot's requester |
//! | `store/`, `encryption.key` | That process | The requester's contracts and keys |
//! | `settings.json` | The command that rents | The account and the network flags |
//! | `status.json` | The process with the lock | The rentals, and the SSH key of the active one |
//! | `release.json`, `expiry.json`, `start.json` | Any command | Orders for the process with the lock |
//! | `signals/` | Both | WebRTC offers and their answers |

use crate::arguments::vm::BackendFlags;
use crate::paths::private_directory;
use anyhow::{Context, Result, anyhow, ensure};
use atproto::{AtIdentifier, Did, HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Secret, Url};
use durable_files::AtomicFile;
use jiff::Timestamp;
use rental::{GuestService, Rental};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use socialweb::commands::vm::link_settings::LinkSettings;
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FORMAT_VERSION: u64 = 1;
const SETTINGS_FILE: &str = "settings.json";
const STATUS_FILE: &str = "status.json";
const RELEASE_FILE: &str = "release.json";
const EXPIRY_FILE: &str = "expiry.json";
const START_FILE: &str = "start.json";
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a command watches for a late receipt. It is enough to read the bidder's repository once.
const WATCH_DURATION: Duration = Duration::from_secs(3);

/// Everything that a later command needs to continue a rental.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Settings {
    /// The value of `--account`.
    pub(super) account: AtIdentifier,
    pub(super) did: Did,
    /// `None` if the rental uses the session of `market sign-in`.
    pub(super) password_file: Option<PathBuf>,
    pub(super) network: NetworkSettings,
}

/// The servers that a requester contacts.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NetworkSettings {
    plc_url: Url,
    handle_resolver: Option<Url>,
    pub(super) relays: Vec<Url>,
    pub(super) jetstreams: Vec<Url>,
    pub(super) links: LinkSettings,
    pub(super) stun_server: Option<String>,
}

impl NetworkSettings {
    pub(super) fn from_flags(flags: &BackendFlags) -> Result<Self> {
        Ok(Self {
            plc_url: flags.plc_url.clone(),
            handle_resolver: flags.handle_resolver.clone(),
            relays: flags.relays.clone(),
            jetstreams: flags.jetstreams.clone(),
            links: LinkSettings::from_flags(&flags.dial)?,
            stun_server: flags.dial.ssh.stun_server.clone(),
        })
    }

    pub(super) fn resolver(&self) -> Result<Resolver> {
        let http = HttpClient::new(HttpOptions { allowed_networks: self.links.networks()?, ..HttpOptions::default() });
        let handles = self.handle_resolver.clone().map_or(HandleResolution::DnsAndHttps, HandleResolution::Service);
        Ok(Resolver::new(http, ResolverOptions::new(self.plc_url.clone(), handles)))
    }
}

/// A copy of the requester's state.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    pub(super) rentals: Vec<Rental>,
    /// The private keys of the active rentals, by rental ID.
    pub(super) ssh_keys: BTreeMap<String, Secret>,
    /// Whether all rentals have ended and their public records are deleted.
    pub(super) is_settled: bool,
    /// Whether the only remaining work is to watch for the late receipt of a withdrawn accept, which takes minutes.
    #[serde(default)]
    pub(super) is_watching: bool,
}

impl Status {
    /// Returns whether a command that has waited this long may leave the slot's remaining work to later commands.
    pub(super) fn can_defer(&self, waited: Duration) -> bool {
        self.is_watching && waited >= WATCH_DURATION
    }

    pub(super) fn rental(&self, id: &str) -> Option<&Rental> {
        self.rentals.iter().find(|rental| rental.id == id)
    }
}

pub(super) fn has_expired(rental: &Rental) -> bool {
    rental.expires_at.is_some_and(|time| time <= Timestamp::now())
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot(PathBuf);

impl Slot {
    /// Returns the directory that contains the slots.
    pub(super) fn parent(state_directory: &Path) -> PathBuf {
        state_directory.join("requester")
    }

    pub(super) fn new(state_directory: &Path, number: usize) -> Self {
        Self(Self::parent(state_directory).join(number.to_string()))
    }

    /// Returns the slots that exist.
    pub(super) fn list(state_directory: &Path) -> Result<Vec<Self>> {
        let directory = Self::parent(state_directory);
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("cannot read {}", directory.display()))?,
        };
        let numbers = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Ok(numbers.map(|number| Self::new(state_directory, number)).collect())
    }

    pub(super) fn directory(&self) -> &Path {
        &self.0
    }

    /// Creates the slot if necessary, and locks it unless another process has done so.
    pub(super) fn try_lock(&self) -> Result<Option<Lock>> {
        private_directory(&self.0)?;
        Lock::try_acquire(&self.0.join("lock"))
    }

    /// Returns `None` if the slot has never been used.
    pub(super) fn settings(&self) -> Result<Option<Settings>> {
        self.read(SETTINGS_FILE)
    }

    pub(super) fn status(&self) -> Result<Status> {
        Ok(self.read(STATUS_FILE)?.unwrap_or_default())
    }

    pub(super) fn write_status(&self, status: &Status) -> Result<()> {
        self.write(STATUS_FILE, json!(status))
    }

    /// Prepares a locked slot for a new rental. If the process dies from here on, a later command checks the store.
    pub(super) fn prepare(&self, settings: &Settings) -> Result<()> {
        self.write(SETTINGS_FILE, serde_json::to_value(settings)?)?;
        self.write_status(&Status { is_settled: false, is_watching: false, ..self.status()? })
    }

    pub(super) fn order_release(&self, id: &str) -> Result<()> {
        self.write(RELEASE_FILE, json!(id))
    }

    pub(super) fn order_expiry(&self, id: &str, time: Timestamp) -> Result<()> {
        self.write(EXPIRY_FILE, json!([id, time]))
    }

    pub(super) fn order_start(&self, id: &str, service: GuestService) -> Result<()> {
        self.write(START_FILE, json!([id, service]))
    }

    /// Returns the rental ID and the service of the last start order.
    pub(super) fn ordered_start(&self) -> Result<Option<(String, GuestService)>> {
        self.read(START_FILE)
    }

    /// Returns the ID of the rental whose release was last ordered.
    pub(super) fn ordered_release(&self) -> Result<Option<String>> {
        self.read(RELEASE_FILE)
    }

    /// Returns the rental ID and the time of the last expiry order.
    pub(super) fn ordered_expiry(&self) -> Result<Option<(String, Timestamp)>> {
        self.read(EXPIRY_FILE)
    }

    /// Returns whether the slot's requester has a release to start or to finish.
    pub(super) fn has_work(&self, status: &Status) -> Result<bool> {
        let released = self.ordered_release()?;
        let is_kept =
            |rental: &Rental| rental.is_active() && !has_expired(rental) && released.as_ref() != Some(&rental.id);
        Ok(!status.is_settled && !status.rentals.iter().any(is_kept))
    }

    fn write(&self, name: &str, data: Value) -> Result<()> {
        Ok(AtomicFile::new(self.0.join(name))
            .write_if_changed(json!({"version": FORMAT_VERSION, "data": data}).to_string())?)
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.0.join(name);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        // The parser's error is discarded, because it can quote a private key.
        let damaged =
            |_| anyhow!("{} is damaged; restore it, or delete it if it is not {SETTINGS_FILE}", path.display());
        let mut file: BTreeMap<String, Value> = serde_json::from_slice(&bytes).map_err(damaged)?;
        ensure!(
            file.get("version").and_then(Value::as_u64) == Some(FORMAT_VERSION),
            "{} was written by a newer version; upgrade socialweb-computer",
            path.display()
        );
        serde_json::from_value(file.remove("data").unwrap_or_default()).map(Some).map_err(damaged)
    }
}

/// An exclusive lock on a file, which ends when it is dropped or the process exits.
pub(in crate::commands) struct Lock {
    _file: File,
}

impl Lock {
    pub(in crate::commands) async fn acquire(path: &Path, timeout: Duration) -> Result<Self> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(lock) = Self::try_acquire(path)? {
                return Ok(lock);
            }
            ensure!(Instant::now() < deadline, "another command keeps {} locked", path.display());
            tokio::time::sleep(LOCK_POLL_INTERVAL).await;
        }
    }

    fn try_acquire(path: &Path) -> Result<Option<Self>> {
        let context = || format!("cannot lock {}", path.display());
        let file = File::options().create(true).append(true).open(path).with_context(context)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error).with_context(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_defers_only_the_watch_for_a_late_receipt() {
        let released_format = json!({"rentals": [], "sshKeys": {}, "isSettled": false});
        let releasing: Status = serde_json::from_value(released_format).unwrap();
        assert!(!releasing.can_defer(Duration::MAX));
        let watching = Status { is_watching: true, ..releasing };
        assert!(!watching.can_defer(Duration::ZERO) && watching.can_defer(WATCH_DURATION));
    }
}

//! Rents without a gateway, by running a *requester* (the renting side of the market protocol) in this process.
//!
//! A requester's store admits one process, and several commands can run at once. Each rental therefore gets a [`Slot`],
//! a directory with its own store. The process that holds a slot's lock runs its requester. Every process, including
//! that one, reads the slot's status file and writes its order files. A command that needs a rental takes over its slot
//! when the lock is free, and every command takes over the slots whose VMs have expired.

mod runner;
mod signalling;
mod slot;

pub(in crate::commands) use slot::Lock;

use crate::account_names::Directory;
use crate::arguments::vm::BackendFlags;
use crate::commands::sign_in::Sessions;
use crate::paths::{Paths, private_directory};
use crate::remote::printable;
use anyhow::{Context, Result, anyhow, bail, ensure};
use async_trait::async_trait;
use atproto::{AtIdentifier, Did, Secret};
use jiff::Timestamp;
use market::Repository;
use rental::{Phase, Rental, Request, SecretFile};
use runner::Runner;
use slot::{NetworkSettings, Settings, Slot, Status};
use socialweb::commands::stdio::note;
use socialweb::commands::vm::backend::{Backend, not_found, refused};
use socialweb::commands::vm::files;
use socialweb::commands::vm::link_settings::LinkSettings;
use socialweb::commands::vm::webrtc::{SIGNALLING_TIMEOUT, TunnelOffer};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The number of slots, and thus of concurrent rentals, in one state directory.
const MAX_SLOTS: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time to wait for releases to finish. A later command continues them.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time to wait while other commands choose their slots.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Standalone {
    state_directory: PathBuf,
    account: AtIdentifier,
    did: Did,
    /// The settings from this command's flags. A slot keeps those of the command that rented its VM.
    network: NetworkSettings,
    /// The path and content of `--password-file`.
    password: Option<(PathBuf, Secret)>,
    /// The requesters that this process runs.
    runners: RefCell<BTreeMap<Slot, Runner>>,
    is_abandoned: Cell<bool>,
    /// Whether the user has been told that a requester cannot run.
    has_warned: Cell<bool>,
}

/// Returns the DID that `account` had when it rented a VM in this state directory.
pub(super) fn known_did(paths: &Paths, account: &AtIdentifier) -> Result<Option<Did>> {
    let mut known = Slot::list(&paths.state()?)?.into_iter().filter_map(|slot| slot.settings().ok().flatten());
    Ok(known.find(|settings| settings.account == *account).map(|settings| settings.did))
}

/// Returns whether a later command can read the same file at this path. `/dev/stdin` and `/dev/fd/N` differ in each
/// process.
fn is_rereadable(path: &Path) -> bool {
    path.is_file() && !["/dev/stdin", "/dev/fd", "/proc"].iter().any(|prefix| path.starts_with(prefix))
}

/// Reads the password file of the command that rented a VM.
fn read_stored_password(path: &Path) -> Result<Secret> {
    ensure!(
        is_rereadable(path),
        "the password file {} was a pipe or no longer exists; pass --password-file",
        path.display()
    );
    files::read("--password-file", path, files::parse_password)
}

impl Standalone {
    /// Opens the account's rentals, and starts to release those that have expired.
    pub(super) async fn open(paths: &Paths, flags: &BackendFlags, account: &AtIdentifier) -> Result<Self> {
        let read_password = |path: &PathBuf| {
            let password = files::read("--password-file", path, files::parse_password).map_err(refused)?;
            anyhow::Ok((std::path::absolute(path)?, password))
        };
        let password = flags.password_file.as_ref().map(read_password).transpose()?;
        let state_directory = paths.state()?;
        let network = NetworkSettings::from_flags(flags).map_err(refused)?;
        // A command without a password finds the account in the slots, so that it needs no network to list them.
        let did = match (account, known_did(paths, account)?) {
            (AtIdentifier::Did(did), _) => did.clone(),
            (_, Some(did)) if password.is_none() => did,
            _ => {
                let identity = network.resolver()?.resolve(account).await;
                identity.with_context(|| format!("cannot resolve --account {account}"))?.did
            }
        };
        let (runners, is_abandoned, has_warned) = Default::default();
        let this = Self {
            state_directory,
            account: account.clone(),
            did,
            network,
            password,
            runners,
            is_abandoned,
            has_warned,
        };
        for (slot, status) in this.slots()? {
            if slot.has_work(&status)?
                && let Err(error) = this.ensure_running(&slot).await
            {
                note(&printable(&format!("warning: cannot release an expired VM: {error:#}")));
            }
        }
        Ok(this)
    }

    /// Returns the account's slots.
    fn slots(&self) -> Result<Vec<(Slot, Status)>> {
        let mut slots = Vec::new();
        for slot in Slot::list(&self.state_directory)? {
            if slot.settings()?.is_some_and(|settings| settings.did == self.did) {
                let status = slot.status()?;
                slots.push((slot, status));
            }
        }
        Ok(slots)
    }

    fn rentals(&self) -> Result<Vec<Rental>> {
        Ok(self.slots()?.into_iter().flat_map(|(_, status)| status.rentals).collect())
    }

    fn find(&self, rental: &Rental) -> Result<(Slot, Status)> {
        let found = self.slots()?.into_iter().find(|(_, status)| status.rental(&rental.id).is_some());
        found.ok_or_else(|| not_found(self, &rental.name))
    }

    /// Starts the slot's requester, unless this or another process runs it.
    async fn ensure_running(&self, slot: &Slot) -> Result<()> {
        if let Some(runner) = self.runners.borrow().get(slot) {
            return runner.check();
        }
        let Some(lock) = slot.try_lock()? else { return Ok(()) };
        let settings = slot.settings()?.context("the rental's settings are missing")?;
        let (runner, _) = Box::pin(Runner::start(slot, lock, &settings, self.repository(&settings)?, None)).await?;
        self.runners.borrow_mut().insert(slot.clone(), runner);
        Ok(())
    }

    /// Returns write access with this command's password, or else in the way of the command that rented the VM.
    fn repository(&self, settings: &Settings) -> Result<Repository> {
        let password = match &self.password {
            Some((_, password)) => Some(password.clone()),
            None => settings.password_file.as_deref().map(read_stored_password).transpose()?,
        };
        Sessions::new(&self.state_directory, self.did.clone(), settings.network.resolver()?).repository(password)
    }

    /// Locks a slot for a new rental. Slots are reused, because each one publishes a signing key for the account.
    fn allocate(&self) -> Result<(Slot, Lock)> {
        for slot in (0..MAX_SLOTS).map(|number| Slot::new(&self.state_directory, number)) {
            let is_free = || match slot.settings()? {
                Some(settings) => anyhow::Ok(settings.did == self.did && slot.status()?.is_settled),
                None => Ok(true),
            };
            if is_free()?
                && let Some(lock) = slot.try_lock()?
            {
                return Ok((slot, lock));
            }
        }
        Err(refused(anyhow!("the state directory has {MAX_SLOTS} rentals; release one, or use another --state")))
    }

    /// Waits until this process has finished its releases. Returns false if it gives up.
    async fn settle(&self) -> bool {
        let started = Instant::now();
        let has_work = |slot: &Slot| {
            let status = slot.status().ok().filter(|status| !status.can_defer(started.elapsed()));
            status.is_some_and(|status| slot.has_work(&status).unwrap_or(false))
        };
        while self.runners.borrow().keys().any(has_work) {
            if self.is_abandoned.get() || started.elapsed() >= SETTLE_TIMEOUT {
                self.abandon();
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Waits until no slot of the account has work left, and takes over those whose process exits. Unlike
    /// [`Self::settle`], it also waits for other processes, and for the late receipt of a withdrawn accept. Fails if a
    /// rental has not ended by the timeout.
    pub(super) async fn settle_all_slots(&self) -> Result<()> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while Instant::now() < deadline {
            let mut unsettled = self.slots()?;
            unsettled.retain(|(_, status)| !status.is_settled);
            if unsettled.is_empty() {
                return Ok(());
            }
            for (slot, _) in &unsettled {
                self.ensure_running(slot).await?;
            }
            sleep(POLL_INTERVAL).await;
        }
        // `close` must not wait again.
        self.abandon();
        if let Some(rental) = self.rentals()?.iter().find(|rental| rental.phase != Phase::Ended) {
            bail!("the release of VM {} has not finished", rental.name);
        }
        Ok(())
    }

    /// Checks that the flags suffice for a new rental, and returns its settings and its repository.
    fn settings_for(&self, request: &Request, secrets: &[SecretFile]) -> Result<(Settings, Repository)> {
        let password_file = self.password.as_ref().map(|(file, _)| file.clone());
        let network = &self.network;
        let settings =
            Settings { account: self.account.clone(), did: self.did.clone(), password_file, network: network.clone() };
        let repository = self.repository(&settings)?;
        ensure!(
            !network.relays.is_empty() || !request.bidders.is_empty(),
            "renting with --account needs --market-relay or --bidder, or --market-preset public"
        );
        ensure!(
            !network.links.relays.is_empty() || secrets.is_empty() || request.sealed_secrets,
            "with --account, --secrets needs --link-relay, through which the VM fetches them, or --sealed-secrets"
        );
        Ok((settings, repository))
    }
}

#[async_trait(?Send)]
impl Backend for Standalone {
    async fn request(&self, request: Request, secrets: Vec<SecretFile>) -> Result<Rental> {
        let (settings, repository) = self.settings_for(&request, &secrets).map_err(refused)?;
        self.settle().await;
        // This lock keeps names unique. It is held until the new rental is in its slot's status file.
        let directory = Slot::parent(&self.state_directory);
        private_directory(&directory)?;
        let _allocation = Lock::acquire(&directory.join("lock"), ALLOCATION_TIMEOUT).await?;
        let name = &request.name;
        if self.rentals()?.iter().any(|rental| rental.name == *name && rental.is_active()) {
            return Err(refused(anyhow!("you already have a VM named {name}; release it, or choose another --name")));
        }
        let (slot, lock) = self.allocate()?;
        slot.prepare(&settings)?;
        let (runner, rental) =
            Box::pin(Runner::start(&slot, lock, &settings, repository, Some((request, secrets)))).await?;
        self.runners.borrow_mut().insert(slot, runner);
        rental.expect("the runner was given a request").map_err(|error| match error {
            error if error.is_retryable() => error.into(),
            error => refused(error.into()),
        })
    }

    async fn list(&self) -> Result<Vec<Rental>> {
        self.settle().await;
        self.rentals()
    }

    async fn get(&self, name: &str) -> Result<Rental> {
        let newest = || {
            let rentals = self.rentals()?.into_iter().filter(|rental| rental.name == name);
            rentals.max_by_key(|rental| (rental.is_active(), rental.created_at)).ok_or_else(|| not_found(self, name))
        };
        if slot::has_expired(&newest()?) {
            self.settle().await;
        }
        newest()
    }

    async fn poll(&self, seen: &Rental) -> Result<Rental> {
        let (slot, _) = self.find(seen)?;
        // Another process may have ended the rental, even if this one cannot start the requester.
        let started = self.ensure_running(&slot).await;
        if let Err(error) = &started
            && !self.has_warned.replace(true)
        {
            note(&printable(&format!("warning: cannot follow VM {}: {error:#}", seen.name)));
        }
        sleep(if seen.phase == Phase::Ready { READY_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        let current = slot.status()?.rental(&seen.id).cloned().ok_or_else(|| not_found(self, &seen.name))?;
        if current == *seen { started.map(|()| current) } else { Ok(current) }
    }

    async fn release(&self, rental: &Rental) -> Result<()> {
        let (slot, status) = self.find(rental)?;
        if status.rental(&rental.id).is_some_and(|rental| rental.phase != Phase::Ended) {
            slot.order_release(&rental.id)?;
            self.ensure_running(&slot).await?;
        }
        Ok(())
    }

    async fn set_expiry(&self, rental: &Rental, time: Timestamp) -> Result<()> {
        let (slot, status) = self.find(rental)?;
        if status.rental(&rental.id).is_some_and(Rental::is_active) {
            slot.order_expiry(&rental.id, time)?;
        }
        Ok(())
    }

    async fn start_service(&self, rental: &Rental, service: rental::GuestService) -> Result<Rental> {
        self.find(rental)?.0.order_start(&rental.id, service)?;
        self.poll(rental).await
    }

    async fn ssh_key(&self, rental: &Rental) -> Result<Secret> {
        self.find(rental)?.1.ssh_keys.remove(&rental.id).with_context(|| format!("VM {} has ended", rental.name))
    }

    async fn stun_server(&self) -> Result<Option<String>> {
        Ok(None)
    }

    async fn connect_tunnel(&self, rental: &Rental, offer: TunnelOffer) -> Result<String> {
        let (slot, _) = self.find(rental)?;
        let pending = signalling::PendingOffer::write(&slot, &offer)?;
        let deadline = Instant::now() + SIGNALLING_TIMEOUT;
        loop {
            if let Some(answer) = pending.answer() {
                return Ok(answer?);
            }
            ensure!(
                Instant::now() < deadline,
                "the command that runs the requester of VM {} does not respond",
                rental.name
            );
            self.ensure_running(&slot).await?;
            sleep(POLL_INTERVAL).await;
        }
    }

    fn link_settings(&self, rental: &Rental) -> Result<LinkSettings> {
        let stored = self.find(rental)?.0.settings()?.context("the rental's settings are missing")?.network.links;
        Ok(if self.network.links == LinkSettings::default() { stored } else { self.network.links.clone() })
    }

    fn directory(&self) -> Directory<'_> {
        self.network.resolver().map_or(Directory::None, Directory::Direct)
    }

    fn flags(&self) -> Vec<String> {
        vec![format!("--account={}", self.did), format!("--state={}", self.state_directory.display())]
    }

    async fn close(&self) {
        if !self.settle().await {
            note("warning: a release has not finished; the next `vm run` command for this account continues it");
        }
        futures_util::future::join_all(self.runners.take().into_values().map(Runner::stop)).await;
    }

    fn abandon(&self) {
        self.is_abandoned.set(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use serde_json::json;

    #[tokio::test]
    async fn settling_all_slots_waits_for_the_release_of_another_process() {
        let directory = test_support::tempdir();
        let did: Did = "did:web:guest.example.org".parse().unwrap();
        let network =
            json!({"plcUrl": "http://127.0.0.1:1", "relays": [], "jetstreams": [], "links": LinkSettings::default()});
        let network: NetworkSettings = serde_json::from_value(network).unwrap();
        let slot = Slot::new(directory.path(), 0);
        let _lock = slot.try_lock().unwrap().unwrap();
        let settings = Settings { account: did.clone().into(), did, password_file: None, network };
        slot.prepare(&settings).unwrap();
        let backend = Standalone {
            state_directory: directory.path().to_owned(),
            account: settings.account,
            did: settings.did,
            network: settings.network,
            password: None,
            runners: RefCell::default(),
            is_abandoned: Cell::default(),
            has_warned: Cell::default(),
        };

        let mut settled = Box::pin(backend.settle_all_slots());
        assert!(settled.as_mut().now_or_never().is_none());
        slot.write_status(&Status { is_settled: true, ..Status::default() }).unwrap();
        settled.await.unwrap();
    }

    #[test]
    fn a_stored_pipe_is_not_read_again() {
        for path in ["/dev/stdin", "/dev/fd/63", "/proc/self/status", "/no/such/file"] {
            let error = read_stored_password(Path::new(path)).unwrap_err().to_string();
            assert!(error.ends_with("pass --password-file"), "{error}");
        }
    }
}

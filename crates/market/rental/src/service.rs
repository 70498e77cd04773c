//! Creates, finds and releases rentals.

use crate::secrets::Mutability;
use crate::stored::{self, EXPIRES_AT, RELEASE_REASON, StoredRental, vault_path};
use crate::{
    ErrorKind, Options, Rental, Request, Result, SecretFile, explain, invalid, secrets, supervisor, unavailable,
    user_data,
};
use atproto::{Did, Secret, random_bytes};
use data_encoding::HEXLOWER;
use jiff::Timestamp;
use market::Contracts;
use parking_lot::Mutex;
use runtime::TaskSet;
use russh::keys::PrivateKey;
use russh::keys::ssh_key::LineEnding;
use russh::keys::ssh_key::private::Ed25519Keypair;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::broadcast;
use vault::{Expected, Vault};

/// The prefix of every [`Rental::id`].
pub const ID_PREFIX: &str = "vm-";
const SSH_KEY_ENTRY: &str = "ssh-key";
/// How many unfinished rentals an account may have beyond its limit of VMs. The clean-up of a rental needs the owner's
/// PDS, so the owner can delay it.
const MAX_CLEANUP_BACKLOG: usize = 32;

/// Rents VMs on behalf of any number of accounts. Clones share the state.
///
/// Rentals are durable. Stopping the service releases none, and the next start enforces their expiry times.
#[derive(Clone)]
pub struct Rentals(Arc<Shared>);

struct Shared {
    contracts: Contracts,
    vault: Arc<dyn Vault>,
    options: Options,
    is_suspended: AtomicBool,
    /// Replaces `options.max_per_account`.
    max_per_account: AtomicUsize,
    /// The owners and names of the requests that are not stored yet.
    reserved: Mutex<BTreeSet<(Did, String)>>,
}

/// Holds a name, and one VM of its owner's limit, until it is dropped.
struct Reservation {
    rentals: Rentals,
    key: (Did, String),
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.rentals.0.reserved.lock().remove(&self.key);
    }
}

impl Rentals {
    /// Adopts the stored rentals, and supervises them until `tasks` shuts down.
    ///
    /// The caller must also call `contracts.start`. Other components may keep their own contracts in the same driver.
    pub async fn start(
        contracts: Contracts,
        vault: Arc<dyn Vault>,
        options: Options,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let max_per_account = AtomicUsize::new(options.max_per_account);
        let shared = Shared {
            contracts,
            vault,
            options,
            is_suspended: AtomicBool::new(false),
            max_per_account,
            reserved: Mutex::default(),
        };
        let rentals = Self(Arc::new(shared));
        rentals.contracts().delete_orphaned_secrets(rentals.0.vault.clone(), stored::VAULT_PREFIX).await?;
        supervisor::spawn(rentals.clone(), tasks);
        secrets::sealed::spawn(rentals.clone(), tasks);
        Ok(rentals)
    }

    /// Stores a new rental, and starts its auction in the background. An invalid request publishes nothing.
    ///
    /// Fails with `InvalidRequest` if the owner has an active rental of this name, with `CapacityExceeded` at the
    /// owner's limit or with [too many unfinished rentals](Self::has_too_many_unfinished), and with `Forbidden` if the
    /// owner may not rent or must sign in again.
    pub async fn request(&self, owner: &Did, request: Request, secrets: Vec<SecretFile>) -> Result<Rental> {
        self.submit(owner, request, secrets, Mutability::Fixed).await
    }

    /// Like [`Self::request`], for a VM whose secrets [`Self::sync_secrets`] can change.
    pub async fn request_with_changing_secrets(
        &self,
        owner: &Did,
        request: Request,
        secrets: Vec<SecretFile>,
    ) -> Result<Rental> {
        self.submit(owner, request, secrets, Mutability::Changing).await
    }

    async fn submit(
        &self,
        owner: &Did,
        mut request: Request,
        secrets: Vec<SecretFile>,
        mutability: Mutability,
    ) -> Result<Rental> {
        crate::opentunnel::apply_default(&mut request, self.options());
        request.validate()?;
        SecretFile::validate_all(&secrets)?;
        if self.0.is_suspended.load(Ordering::SeqCst) {
            return Err(ErrorKind::Suspended.error("the operator has suspended renting"));
        }
        if let Some(admission) = &self.options().admission {
            admission.check(owner).await?;
        }
        let reservation = self.reserve(owner, &request.name)?;
        // A separate task holds the reservation until the writes have ended, even if the caller is cancelled.
        let task = runtime::spawn(async move {
            let Reservation { rentals, key: (owner, _) } = &reservation;
            let id = format!("{ID_PREFIX}{}", HEXLOWER.encode(&random_bytes::<10>()));
            let result = rentals.create(&id, owner, &request, &secrets, mutability).await;
            if result.is_err() && rentals.stored(&id).is_none() {
                // The next start deletes the entries if this fails.
                let _ = rentals.delete_vault_entries(&id).await;
            }
            result
        });
        task.await.map_err(unavailable)?
    }

    fn reserve(&self, owner: &Did, name: &str) -> Result<Reservation> {
        let mut reserved = self.0.reserved.lock();
        let active = self.stored_of(owner).into_iter().filter(StoredRental::is_active);
        let mut names: BTreeSet<String> = active.map(|stored| stored.name().to_owned()).collect();
        names.extend(reserved.iter().filter(|(did, _)| did == owner).map(|(_, name)| name.clone()));
        if names.contains(name) {
            return Err(invalid(format!("a VM named {name} already exists; release it or choose another name")));
        }
        let limit = self.max_per_account();
        if names.len() >= limit {
            let message = format!("this account has reached its limit of {limit} VMs; release one first");
            return Err(ErrorKind::CapacityExceeded.error(message));
        }
        if self.is_at_unfinished_limit(owner, names.len()) {
            return Err(ErrorKind::CapacityExceeded.error(format!(
                "this account has reached its limit of {} rentals that are active or still being cleaned up. The \
                 clean-up deletes records on the account's server (PDS); check that it is reachable, sign in again, \
                 and retry",
                self.max_unfinished()
            )));
        }
        let key = (owner.clone(), name.to_owned());
        reserved.insert(key.clone());
        Ok(Reservation { rentals: self.clone(), key })
    }

    /// Returns whether the owner is below its limit of VMs, but must wait for the clean-up of ended rentals.
    pub fn has_too_many_unfinished(&self, owner: &Did) -> bool {
        let active = self.stored_of(owner).iter().filter(|stored| stored.is_active()).count();
        active < self.max_per_account() && self.is_at_unfinished_limit(owner, active)
    }

    fn is_at_unfinished_limit(&self, owner: &Did, active: usize) -> bool {
        let ending = self.stored_of(owner).iter().filter(|stored| !stored.is_active() && !stored.is_finished()).count();
        active + ending >= self.max_unfinished()
    }

    fn max_unfinished(&self) -> usize {
        self.max_per_account().saturating_add(MAX_CLEANUP_BACKLOG)
    }

    async fn create(
        &self,
        id: &str,
        owner: &Did,
        request: &Request,
        secrets: &[SecretFile],
        mutability: Mutability,
    ) -> Result<Rental> {
        let key = PrivateKey::from(Ed25519Keypair::from_seed(&random_bytes()));
        let mut config = user_data::render(request, &key.public_key().to_openssh().map_err(unavailable)?)?;
        crate::tunnels::configure(&mut config, request, self.options().ingress_relay.as_ref())?;
        if request.allow_renting {
            crate::nested::configure(
                &mut config,
                request,
                owner,
                self.options(),
                self.contracts().network().sources(),
            )?;
        }
        if let Some(subject) = &request.associate {
            self.check_subject(owner, subject).await?;
        }
        let delivery = secrets::Delivery::plan(self, owner, id, request, secrets).await?;
        if let Some(delivery) = &delivery {
            delivery.extend_user_data(request, mutability, &mut config);
        }
        let mut spec = crate::spec::build(request, id, config.render())?;
        if let Some(delivery) = &delivery {
            delivery.extend_spec(&mut spec);
        }
        self.put_vault_entry(id, SSH_KEY_ENTRY, &key.to_openssh(LineEnding::LF).map_err(unavailable)?).await?;
        if !secrets.is_empty() {
            self.put_vault_entry(id, secrets::VAULT_ENTRY, &mutability.encode(secrets)).await?;
        }
        match self.contracts().request(owner, spec, stored::annotations(request)).await {
            Err(error) if error.kind == ErrorKind::Forbidden => {
                Err(error.kind.error(format!("{} ({error})", explain::SIGN_IN_REQUIRED)))
            }
            result => result.and_then(|()| self.by_id(id).ok_or_else(|| has_ended(id))),
        }
    }

    /// Returns the owner's newest rental of this name. One that has ended remains for a day.
    pub fn get(&self, owner: &Did, name: &str) -> Option<Rental> {
        let named = self.stored_of(owner).into_iter().filter(|stored| stored.name() == name);
        named.max_by_key(|stored| (stored.is_active(), stored.created_at())).map(|stored| stored.status())
    }

    /// Returns the rental with this ID.
    pub fn by_id(&self, id: &str) -> Option<Rental> {
        self.stored(id).map(|stored| stored.status())
    }

    /// Returns the owner's rentals, oldest first, including those that have recently ended.
    pub fn list(&self, owner: &Did) -> Vec<Rental> {
        self.stored_of(owner).iter().map(StoredRental::status).collect()
    }

    /// Returns the rentals of all accounts, oldest first.
    pub fn list_all(&self) -> Vec<Rental> {
        self.all_stored().iter().map(StoredRental::status).collect()
    }

    /// Subscribes to the IDs of the contracts that change, which include those of other components. A receiver that
    /// lags must list the rentals again.
    pub fn changes(&self) -> broadcast::Receiver<String> {
        self.contracts().changes()
    }

    /// Waits until the rental satisfies `condition`. Returns `None` if it does not exist, or ceases to.
    pub async fn wait_for(&self, id: &str, mut condition: impl FnMut(&Rental) -> bool) -> Option<Rental> {
        let mut changes = self.changes();
        loop {
            let rental = self.by_id(id)?;
            if condition(&rental) {
                return Some(rental);
            }
            while changes.recv().await.is_ok_and(|changed| changed != id) {}
        }
    }

    /// Stores the release of a VM, which then continues in the background. Ignores an unknown or ended rental.
    pub async fn release(&self, id: &str) -> Result<()> {
        self.end(id, None).await
    }

    /// Like [`release`](Self::release), with a reason that replaces the usual message.
    pub(crate) async fn end(&self, id: &str, reason: Option<&str>) -> Result<()> {
        let Some(stored) = self.stored(id).filter(StoredRental::is_active) else { return Ok(()) };
        if stored.agent().is_some() && stored.subject().is_none() {
            return self.start_draining(id, reason).await;
        }
        self.contracts().end(id, reason.map(|reason| (RELEASE_REASON, reason))).await
    }

    /// Like [`set_expiry`](Self::set_expiry), but fails if the contract ends before `expires_at`.
    pub async fn renew(&self, id: &str, expires_at: Option<Timestamp>) -> Result<()> {
        let contract_end = self.stored(id).filter(StoredRental::is_active).and_then(|vm| vm.contract().expires_at());
        if let Some(end) = contract_end.filter(|end| expires_at > Some(*end)) {
            return Err(invalid(format!("the VM's contract ends at {end:.0}; choose that time or an earlier one")));
        }
        self.set_expiry(id, expires_at).await
    }

    /// Sets or removes the time at which the VM is released, unless its contract ends earlier. Fails if the rental has
    /// ended.
    pub async fn set_expiry(&self, id: &str, expires_at: Option<Timestamp>) -> Result<()> {
        let stored = self.stored(id).filter(StoredRental::is_active).ok_or_else(|| has_ended(id))?;
        if expires_at.is_none() && stored.has_association() {
            return Err(invalid("a VM that may rent further VMs needs an expiry time"));
        }
        self.contracts().annotate(id, EXPIRES_AT, stored::time(expires_at)).await
    }

    /// Returns the OpenSSH private key that logs in to the VM as root. Fails if the rental has ended.
    pub async fn ssh_key(&self, id: &str) -> Result<Secret> {
        self.stored(id).filter(StoredRental::is_active).ok_or_else(|| has_ended(id))?;
        let entry = self.vault().get(&vault_path(id, SSH_KEY_ENTRY)).await.map_err(unavailable)?;
        Ok(Secret::new(String::from_utf8_lossy(entry.ok_or_else(|| has_ended(id))?.value.expose())))
    }

    /// Stops or resumes the renting of further VMs. Existing rentals continue.
    pub fn set_suspended(&self, suspended: bool) {
        self.0.is_suspended.store(suspended, Ordering::SeqCst);
    }

    /// Replaces [`Options::max_per_account`]. Lowering it releases no VM.
    pub fn set_max_per_account(&self, limit: usize) {
        self.0.max_per_account.store(limit, Ordering::SeqCst);
    }

    /// Returns the number of VMs that one account may rent at a time.
    pub fn max_per_account(&self) -> usize {
        self.0.max_per_account.load(Ordering::SeqCst)
    }

    /// Returns whether a rental still needs to write to the owner's repository.
    pub fn needs_repository(&self, owner: &Did) -> bool {
        self.stored_of(owner).iter().any(|stored| !stored.is_finished())
    }

    /// Deletes the owner's rentals that have ended and whose records are deleted.
    pub async fn forget_ended(&self, owner: &Did) -> Result<()> {
        for stored in self.stored_of(owner).iter().filter(|stored| stored.is_finished()) {
            self.delete(stored.id()).await?;
        }
        Ok(())
    }

    /// Returns the driver of the contracts.
    pub fn contracts(&self) -> &Contracts {
        &self.0.contracts
    }

    /// Returns the configuration.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// Returns the HTTP routes that rented VMs call.
    pub fn guest_api(&self) -> axum::Router {
        secrets::guest_api::router(self.clone())
    }

    pub(crate) fn vault(&self) -> &dyn Vault {
        &*self.0.vault
    }

    pub(crate) fn stored(&self, id: &str) -> Option<StoredRental> {
        self.contracts().get(id).and_then(StoredRental::new)
    }

    /// Returns all rentals, oldest first.
    pub(crate) fn all_stored(&self) -> Vec<StoredRental> {
        let mut all: Vec<_> = self.contracts().list().into_iter().filter_map(StoredRental::new).collect();
        all.sort_by_key(StoredRental::created_at);
        all
    }

    fn stored_of(&self, owner: &Did) -> Vec<StoredRental> {
        self.all_stored().into_iter().filter(|stored| stored.owner() == owner).collect()
    }

    pub(crate) async fn check_may_keep_vms(&self, owner: &Did) -> Result<()> {
        let Some(admission) = &self.options().admission else { return Ok(()) };
        admission.check_existing(owner).await
    }

    pub(crate) async fn delete(&self, id: &str) -> Result<()> {
        self.delete_vault_entries(id).await?;
        self.contracts().discard(id).await
    }

    pub(crate) async fn put_vault_entry(&self, id: &str, entry: &str, value: &str) -> Result<()> {
        self.vault().put(&vault_path(id, entry), value.as_bytes(), Expected::Any).await.map(drop).map_err(unavailable)
    }

    pub(crate) async fn delete_vault_entries(&self, id: &str) -> Result<()> {
        for path in self.vault().list(&vault_path(id, "")).await.map_err(unavailable)? {
            self.vault().delete(&path, Expected::Any).await.map_err(unavailable)?;
        }
        Ok(())
    }
}

pub(crate) fn has_ended(id: &str) -> crate::Error {
    invalid(format!("the rental {id} has ended"))
}

//! Obtains the VM for a session, and keeps it from expiring while the session runs.
//!
//! Every VM has a stored expiry time, which its sessions push into the future and never bring forward. The gateway
//! keeps no other state: a killed gateway leaks no VM, a restarted one finds a named VM again, and concurrent sessions
//! need no reference count.

use crate::environment::Settings;
use crate::{Options, Vms};
use atproto::Did;
use jiff::Timestamp;
use market::{ErrorKind, Result};
use rental::{Rental, Request};
use runtime::{KeyedRef, KeyedRefs};
use std::sync::Arc;
use std::time::Duration;

/// A rental's name is this prefix and the value of `LC_SESSION`, or else a random suffix.
pub(crate) const NAME_PREFIX: &str = "ssh-";
/// The label that marks the gateway's rentals. Its value is [`REUSABLE`] or [`SINGLE_USE`].
const LABEL: &str = "socialweb.computer/ssh-gateway";
const REUSABLE: &str = "reusable";
const SINGLE_USE: &str = "single-use";
const RENEWALS_PER_DURATION: u32 = 4;
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// Serializes the creation of a rental and the changes to its expiry.
type NameLock = tokio::sync::Mutex<()>;

/// Issues [`Lease`]s.
pub(crate) struct Leases {
    vms: Arc<dyn Vms>,
    locks: KeyedRefs<(Did, String), NameLock>,
}

/// One session's claim on a VM.
pub(crate) struct Lease {
    vms: Arc<dyn Vms>,
    lock: Arc<KeyedRef<(Did, String), NameLock>>,
    /// The rental at the start of the lease.
    pub(crate) rental: Rental,
    /// Whether an earlier session rented the VM.
    pub(crate) is_reused: bool,
    /// How far each renewal moves the expiry into the future.
    pub(crate) duration: Duration,
}

impl Leases {
    pub(crate) fn new(vms: Arc<dyn Vms>) -> Self {
        Self { vms, locks: KeyedRefs::default() }
    }

    /// Reuses the VM that `settings` names, or else requests one. Does not wait for it to boot.
    pub(crate) async fn acquire(&self, owner: &Did, settings: &Settings, options: &Options) -> Result<Lease> {
        let suffix = || data_encoding::HEXLOWER.encode(&atproto::random_bytes::<5>());
        let name = format!("{NAME_PREFIX}{}", settings.session.clone().unwrap_or_else(suffix));
        let sessions = options.sessions();
        let (label, duration) = match (settings.keep, &settings.session) {
            (true, _) => (REUSABLE, sessions.keep_duration.max(sessions.idle_timeout)),
            (false, Some(_)) => (REUSABLE, sessions.idle_timeout),
            (false, None) => (SINGLE_USE, options.lease_duration),
        };
        let name_lock = Arc::new(self.locks.acquire((owner.clone(), name.clone())));
        let _guard = name_lock.value().lock().await;
        let lease =
            |rental, is_reused| Lease { vms: self.vms.clone(), lock: name_lock.clone(), rental, is_reused, duration };
        let find = || self.vms.get(owner, &name).filter(Rental::is_active);

        if let Some(existing) = find() {
            if existing.labels.get(LABEL).is_none_or(|label| label != REUSABLE) {
                let message = format!("VM {name} was not rented with LC_SESSION or LC_KEEP_VM; choose another name");
                return Err(ErrorKind::InvalidRequest.error(message));
            }
            let extended = extend(&*self.vms, &existing, duration).await;
            // The VM may have expired in the meantime.
            if let Some(current) = find() {
                return extended.map(|()| lease(current, true));
            }
        }
        if sessions.is_suspended {
            return Err(ErrorKind::Suspended.error("the operator has suspended renting over SSH; try again later"));
        }
        let mut request = Request::new(&name);
        request.vm_name.clone_from(&settings.vm_name);
        request.cpus = sessions.vm_cpus;
        request.memory = sessions.vm_memory_mib.map(|mib| format!("{mib}M"));
        request.policy.clone_from(&settings.policy);
        request.policy_args.clone_from(&settings.policy_args);
        request.expires_at = Some(Timestamp::now() + duration);
        request.labels.insert(LABEL.into(), label.into());
        Ok(lease(self.vms.request(owner, request).await?, false))
    }

    /// Takes a further lease on a VM that a session has rented. Returns `None` if there is none of this name.
    pub(crate) async fn join(&self, owner: &Did, name: &str, options: &Options) -> Option<Lease> {
        let rental = self.vms.get(owner, name).filter(Rental::is_active)?;
        let duration = if rental.labels.get(LABEL)? == REUSABLE {
            options.sessions().idle_timeout
        } else {
            options.lease_duration
        };
        let lock = Arc::new(self.locks.acquire((owner.clone(), name.into())));
        let lease = Lease { vms: self.vms.clone(), lock, rental, is_reused: true, duration };
        lease.renew().await;
        Some(lease)
    }

    /// Returns the names of the owner's VMs that `LC_SESSION` can select, in order.
    pub(crate) fn reusable_names(&self, owner: &Did) -> Vec<String> {
        let is_reusable =
            |rental: &Rental| rental.is_active() && rental.labels.get(LABEL).is_some_and(|label| label == REUSABLE);
        let mut names: Vec<_> =
            self.vms.list(owner).into_iter().filter(is_reusable).map(|rental| rental.name).collect();
        names.sort();
        names
    }
}

impl Lease {
    /// The value of `LC_SESSION` that selects this VM.
    pub(crate) fn session_name(&self) -> &str {
        self.rental.name.strip_prefix(NAME_PREFIX).unwrap_or_default()
    }

    /// Renews the lease periodically. Never returns.
    pub(crate) async fn keep_alive(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep((self.duration / RENEWALS_PER_DURATION).min(MAX_RENEWAL_INTERVAL)).await;
            self.renew().await;
        }
    }

    pub(crate) async fn renew(&self) {
        let _guard = self.lock.value().lock().await;
        let current = self.vms.get(&self.rental.owner, &self.rental.name);
        if let Some(current) = current.filter(|current| current.id == self.rental.id && current.is_active())
            && let Err(error) = extend(&*self.vms, &current, self.duration).await
        {
            tracing::warn!(rental = current.id, %error, "cannot renew the VM of an SSH session");
        }
    }

    pub(crate) async fn release(&self) {
        if let Err(error) = self.vms.release(&self.rental.id).await {
            tracing::warn!(rental = self.rental.id, %error, "cannot release the VM of an SSH session; it will expire");
        }
    }
}

/// Leaves a later expiry in place, and also its absence, which the owner can choose outside the gateway.
async fn extend(vms: &dyn Vms, rental: &Rental, duration: Duration) -> Result<()> {
    let expires_at = Timestamp::now() + duration;
    if rental.expires_at.is_some_and(|current| current < expires_at) {
        vms.set_expiry(&rental.id, expires_at).await?;
    }
    Ok(())
}

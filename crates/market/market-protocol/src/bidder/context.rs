//! The bidder's configuration and capacity checks.

use super::{Bid, Phase};
use crate::error::ensure;
use crate::policy::Perspective;
use crate::records::{Endpoint, Offering, Policy, Resources, Vm};
use crate::{ErrorKind, Facts, RecordType, Result, Signer};
use jiff::{SignedDuration, Timestamp};
use node_api::Architecture;

/// The bidder's configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// The total resources of all VMs.
    pub capacity: Resources,
    /// The architecture of all VMs.
    pub architecture: Architecture,
    /// The public URL of the guest control plane.
    pub guest_control_plane_url: String,
    /// The bidder's policy.
    pub policy: Policy,
    /// Rejects new RFPs and accepts. Existing VMs keep running.
    pub suspended: bool,
    /// The maximum number of bids that await an accept.
    pub max_open_bids: usize,
    /// The interval between reads of the requester's public records while a VM runs.
    pub poll_interval: SignedDuration,
    /// The time for which an accept must be absent before its VM is destroyed.
    pub orphan_grace_period: SignedDuration,
    /// The time for which a requester's account must be deactivated, taken down or deleted before its VMs are destroyed.
    pub inactive_grace_period: SignedDuration,
    /// The longest contract that a new bid offers. With `None`, only the requester limits it.
    pub max_lifetime: Option<SignedDuration>,
}

impl Options {
    /// Returns the default configuration.
    pub fn new(capacity: Resources, guest_control_plane_url: String) -> Self {
        Self {
            capacity,
            architecture: Architecture::default(),
            guest_control_plane_url,
            policy: Policy::default_for(Perspective::Bidder),
            suspended: false,
            max_open_bids: 256,
            poll_interval: SignedDuration::from_secs(30),
            orphan_grace_period: SignedDuration::from_mins(2),
            inactive_grace_period: SignedDuration::from_hours(1),
            max_lifetime: Some(SignedDuration::from_hours(30 * 24)),
        }
    }

    /// Returns the offering that advertises this configuration.
    pub fn offering(&self, endpoints: Vec<Endpoint>, now: Timestamp) -> Offering {
        Offering {
            applies_to: if self.suspended { Vec::new() } else { vec![Vm::NSID.into()] },
            endpoints,
            endpoint_url: None,
            max_cpus: Some(self.capacity.cpus),
            max_mem: Some(format!("{}M", self.capacity.memory_mib)),
            refreshed_at: Some(now),
            withdrawn_at: self.suspended.then_some(now),
        }
    }
}

/// The totals over all stored bids. Open bids reserve no resources, because most of them lose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The resources of accepted bids whose VM has not been destroyed.
    pub reserved: Resources,
    /// The number of bids that await an accept.
    pub open_bids: usize,
}

impl Usage {
    /// Computes the totals.
    pub fn of<'a>(bids: impl IntoIterator<Item = &'a Bid>) -> Self {
        let mut usage = Self::default();
        for bid in bids {
            match bid.phase {
                Phase::Open => usage.open_bids += 1,
                Phase::Accepted | Phase::Running | Phase::Terminating => {
                    usage.reserved = usage.reserved.saturating_add(bid.resources)
                }
                Phase::Closed | Phase::Terminated => {}
            }
        }
        usage
    }
}

/// The inputs of a bidder's state transition.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Read access to the records and DID documents that accounts have published.
    pub facts: &'a dyn Facts,
    /// The bidder's identity.
    pub signer: &'a Signer,
    /// The configuration.
    pub options: &'a Options,
    /// The current totals. The driver must handle accepts one at a time, so that these stay accurate.
    pub usage: Usage,
    /// Checks that the bidder supports a VM's user data, image and location. The error is sent to the requester.
    pub check_vm: &'a dyn Fn(&Vm) -> Result<(), HostRefusal>,
    /// The current time.
    pub now: Timestamp,
}

/// The reason why a host does not accept a VM. The requester gets its message.
#[derive(Debug, thiserror::Error)]
pub enum HostRefusal {
    /// The host has not decided yet. The driver handles the message again.
    #[error("the bidder is still checking the request")]
    Pending,
    /// The host cannot run the VM.
    #[error("{0}")]
    Declined(String),
}

impl Context<'_> {
    /// Checks that the bidder can bid on `vm`, and returns its size.
    pub(super) fn admit(&self, vm: &Vm) -> Result<Resources> {
        let resources = vm.resources()?;
        let architecture = self.options.architecture;
        ensure!(
            vm.architecture() == Some(architecture),
            Unservable,
            "this bidder serves only the kind {:?}, which is an {architecture} VM",
            Vm::kind_for(architecture).as_deref().unwrap_or("vm")
        );
        ensure!(resources.fits_in(self.options.capacity), Unservable, "the VM exceeds the bidder's total capacity");
        self.check_host(vm, ErrorKind::Unservable)?;
        ensure!(
            self.usage.open_bids < self.options.max_open_bids,
            CapacityExceeded,
            "the bidder has too many open bids"
        );
        self.check_capacity(resources)?;
        Ok(resources)
    }

    /// Calls `check_vm`, and reports a refusal as an error of this kind.
    pub(super) fn check_host(&self, vm: &Vm, kind: ErrorKind) -> Result<()> {
        (self.check_vm)(vm).map_err(|refusal| match refusal {
            HostRefusal::Pending => ErrorKind::Unavailable.error(refusal),
            HostRefusal::Declined(reason) => kind.error(reason),
        })
    }

    pub(super) fn check_capacity(&self, resources: Resources) -> Result<()> {
        ensure!(!self.options.suspended, CapacityExceeded, "the bidder is suspended");
        let total = self.usage.reserved.saturating_add(resources);
        ensure!(total.fits_in(self.options.capacity), CapacityExceeded, "the bidder has too little free capacity");
        Ok(())
    }
}

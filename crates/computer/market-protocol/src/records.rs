//! The record types. Their schemas are in `lexicons/` at the repository root.

mod compute;
mod events;
mod market;
mod trust;

pub use compute::{Resources, Vm, WorkloadIdentity};
pub use events::{Delete, HostKey, HostKeys, OnNetwork, Terminated, TerminationReason};
pub use market::{Accept, Bid, Endpoint, Event, FreeBid, Heartbeat, Offering, PaidBid, Receipt, Relays, Rfp};
pub use trust::{Association, Endorsement, Grant, KeyBinding, Policy, PolicyArguments, Vouch};

//! The types of the market's records. Their schemas are in `lexicons/` at the root of the source tree.

mod compute;
mod events;
pub mod guest;
mod market;
mod trust;

pub use compute::{Resources, Vm, WorkloadIdentity};
pub(crate) use events::is_tag;
pub use events::{Delete, HostKey, HostKeys, OnNetwork, Terminated, TerminationReason};
pub use market::{Accept, Bid, Endpoint, Event, FreeBid, Heartbeat, Offering, PaidBid, Receipt, Relays, Rfp};
pub use node_api::Architecture;
pub use trust::{Association, AssociationRequest, Endorsement, Grant, KeyBinding, Policy, PolicyArguments, Vouch};

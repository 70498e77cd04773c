//! Runs the state machines of the compute market against real servers.
//!
//! The `market-protocol` crate makes the decisions, and this crate performs the I/O:
//!
//! - [`Bids`] and [`Contracts`] are the [`Driver`]s of the two roles. They store their state as API objects.
//! - [`Network`] reads other accounts' records and calls peers. [`Repository`] writes an account's own records.
//! - [`trust`] and [`policy`] determine which accounts may trade.
//!
//! `docs/glossary.md` defines the terms, and `docs/internals/market.md` describes the design.

mod bids;
mod call_error;
mod contracts;
mod driver;
mod guest_events;
mod kinds;
mod network;
mod online;
mod orphans;
mod panics;
mod password_session;
mod pauses;
pub mod policy;
mod repository;
pub mod scopes;
mod secrets;
mod sign_in_page;
mod sweep;
mod table;
mod tokens;
pub mod trust;
mod unknown_vms;
mod webrtc;
mod write_budget;

pub use bids::{Bidder, Bids, VmHost};
pub use contracts::{Accounts, Contracts, Requester};
pub use driver::{
    AccountStream, AccountStreams, Driver, DriverOptions, Inputs, Location, RecordChanges, Role, Sharding, Source,
    StreamEvent,
};
pub use kinds::{GROUP, Kind, definitions};
pub use market_protocol::{Error, ErrorKind, Result, names};
pub use network::{AccountStatus, BidderProbe, Network, RelayRegistration, Sources};
pub use online::OnlineBidder;
pub use panics::{catch_panic, restart_on_panic};
pub use password_session::PasswordSessionStore;
pub use repository::Repository;
pub use secrets::VaultSessions;
pub use sign_in_page::SignInPage;
pub use table::{Object, ReleaseRequest, Table};
pub use tokens::{TOKEN_KEYS_PATH, TokenIssuer};
pub use webrtc::WebRtcListener;

/// Converts an I/O failure to the protocol's retryable error.
fn unavailable(error: impl std::error::Error + 'static) -> Error {
    ErrorKind::Unavailable.error(runtime::error_chain(&error))
}

/// Returns a hash of `text` that is valid in an object name.
fn name_hash(text: &str) -> String {
    data_encoding::HEXLOWER.encode(&atproto::sha256(text)[..12])
}

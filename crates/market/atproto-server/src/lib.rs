//! An embedded AT Protocol network for development and tests: a PLC directory, a PDS and an AT Protocol relay.
//!
//! [`LocalNetwork`] runs all three on one [`store::Store`]. See `docs/reference/atproto-server.md` for their methods,
//! and `docs/glossary.md` for the terms. [`MarketRelay`] runs only the relay, for the accounts of other PDSes.

mod db;
mod error;
mod event_log;
mod network;
mod options;
mod pds;
pub mod plc;
mod relay;
mod repo;
mod web;

pub use db::{KEY_PREFIX, SECRET_KEY_PREFIX};
pub use error::Error;
pub use network::{Account, LocalNetwork, submit_sign_in_form};
pub use options::{Listener, Listeners, Options};
pub use pds::AccountState;
pub use pds::rate_limits::{RateLimitUsage, RateLimits};
pub use relay::{MarketRelay, RelayOptions};

//! An embedded AT Protocol network for development and tests. The PLC directory registers account IDs, the personal
//! data server (PDS) hosts accounts and their records, and the relay aggregates their changes into one stream.
//!
//! [`LocalNetwork`] runs all three on one [`store::Store`]. See `docs/guides/local-network.md` for methods and limits.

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

//! Rents plain VMs from the compute market.
//!
//! [`Rentals`] starts a contract for each [`Request`], under the account of the VM's owner. The `market` crate runs
//! that contract, and this crate adds what makes the VM usable: a name, SSH access, secrets and an expiry time.
//!
//! See `docs/guides/rental.md`, and `docs/glossary.md` for the terms.

mod explain;
mod guest_services;
mod nested;
mod opentunnel;
mod options;
mod request;
mod secrets;
mod service;
mod signalling;
mod spec;
pub mod ssh;
mod status;
mod stored;
mod supervisor;
pub mod terminal;
mod tunnels;
mod user_data;

pub use guest_services::{Agent, GuestService, ServiceState, ServiceStatus};
pub use market::{Error, ErrorKind, Result};
pub use nested::{GuestAccountConfig, MarketServers};
pub use options::{Admission, Options};
pub use request::{Image, Request, SecretFile, Tunnel, WebRtcTunnel};
pub use secrets::updates::SecretsProgress;
pub use service::{ID_PREFIX, Rentals};
pub use status::{End, Phase, Rental};

fn invalid(message: impl ToString) -> Error {
    ErrorKind::InvalidRequest.error(message)
}

/// Converts an I/O failure to a retryable error.
fn unavailable(error: impl std::error::Error + 'static) -> Error {
    ErrorKind::Unavailable.error(runtime::error_chain(&error))
}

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
mod secrets;
mod service;
mod signalling;
mod spec;
mod stored;
mod supervisor;
pub mod terminal;
mod tunnels;
mod user_data;

pub use market::{Error, ErrorKind, Result};
pub use nested::{GuestAccountConfig, MarketServers};
pub use options::{Admission, Options};
pub use rental_client::{
    Agent, End, GuestService, Image, Phase, Rental, Request, SecretFile, ServiceState, ServiceStatus, Tunnel,
    WebRtcTunnel, ssh,
};
pub use secrets::updates::SecretsProgress;
pub use service::{ID_PREFIX, Rentals};

fn invalid(message: impl ToString) -> Error {
    ErrorKind::InvalidRequest.error(message)
}

/// Converts an I/O failure to a retryable error.
fn unavailable(error: impl std::error::Error + 'static) -> Error {
    ErrorKind::Unavailable.error(runtime::error_chain(&error))
}

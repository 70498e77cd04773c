//! The client's side of renting a plain VM: the [`Request`], the status of its [`Rental`], and [`ssh`] access.
//!
//! This crate is portable. The `rental` crate runs the rentals, and re-exports these types. Items that are hidden from
//! the documentation exist only for that crate.

mod request;
mod secrets;
mod services;
pub mod ssh;
mod status;
mod tunnels;
mod validation;

pub(crate) use market_protocol::Error;
pub use market_protocol::{ErrorKind, Result};
pub use request::{Image, OPTIONAL_TERMINAL_LABEL, Request};
pub use secrets::SecretFile;
pub use services::{Agent, GuestService, ServiceState, ServiceStatus};
pub use status::{End, Phase, Rental};
pub use tunnels::{Tunnel, WebRtcTunnel};

fn invalid(message: impl ToString) -> Error {
    ErrorKind::InvalidRequest.error(message)
}

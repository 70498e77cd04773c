//! Rents general-purpose VMs from the compute market.

mod request;
pub mod ssh;
mod status;

pub use market::{Error, ErrorKind};
pub use request::{Image, Request, SecretFile, Tunnel};
pub use status::{End, Phase, Rental};

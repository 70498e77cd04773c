//! An SSH server that rents a VM for each session.
//!
//! The user name is an AT Protocol account, given as its handle or its permanent ID (DID). The account publishes its
//! SSH public keys as records; see [`keys`].
//!
//! `server` accepts connections, and `handler` serves the protocol messages of each. `login` authenticates the client.
//! For each shell or command, `session` obtains a VM through `lease`, and `relay` connects the client to that VM's own
//! SSH server. `forwarding` connects it to the VM's ports. `replicas` passes both to the replica that owns the
//! account. The caller supplies the [`Accounts`] and the [`Vms`].

mod environment;
mod forwarding;
mod handler;
mod host_key;
mod input;
pub mod keys;
mod lease;
mod limits;
mod login;
mod options;
mod relay;
mod replicas;
mod server;
mod session;
mod signals;
#[cfg(test)]
mod tests;
mod vms;

pub use host_key::HostKey;
pub use login::Accounts;
pub use options::{Options, SessionSettings};
pub use server::start;
pub use vms::{GuestConnection, MarketVms, Vms};

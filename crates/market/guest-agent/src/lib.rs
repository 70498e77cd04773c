//! The agent that runs in a rented general-purpose VM (the *guest*).
//!
//! The VM's host (the *bidder*) attaches its own executable to the VM and links it under two names:
//!
//! - `socialweb-guest-agent` logs in to the bidder's HTTP API (the *guest control plane*), prints tokens that identify
//!   the VM, and runs a service that reports the VM's address to its renter (the *requester*).
//! - `dumbpipe` forwards connections from iroh, a peer-to-peer transport, to a TCP port of the guest.
//!
//! The requester enables each further feature of the service with a file in `/etc/socialweb-guest-agent`.

mod agent;
mod command;
mod control_plane;
mod dumbpipe;
mod events;
mod files;
mod loopback;
mod reporter;
mod secrets;
mod service;
mod terminal;
mod tunnels;

pub use agent::Agent;
pub use command::run_if_invoked;
pub use control_plane::{ControlPlane, ControlPlaneError};
pub use events::Subscription;
pub use loopback::Forwarders;
pub use service::start_service;

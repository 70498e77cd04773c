//! The agent that runs in a plain VM.
//!
//! The bidder attaches its own executable to the VM and links it under these names:
//!
//! - `socialweb-guest-agent` logs in to the guest control plane, prints workload tokens, and runs a service that
//!   reports the VM's address to the requester.
//! - `dumbpipe` forwards links to a TCP port of the guest, and local connections to a link.
//! - `opentunnel` gives a port of the guest a public HTTPS URL.
//!
//! The requester enables each further feature of the service with a file in `/etc/socialweb-guest-agent`.
//! `docs/glossary.md` defines the terms.

mod agent;
mod command;
mod control_plane;
mod dumbpipe;
mod events;
mod files;
mod loopback;
mod nested_requester;
mod opentunnel;
mod reporter;
mod secrets;
mod service;
mod signalling;
mod terminal;
mod tools;
mod tunnels;
mod units;

pub use agent::Agent;
pub use command::run_if_invoked;
pub use control_plane::{ControlPlane, ControlPlaneError};
pub use events::Subscription;
pub use loopback::Forwarders;
pub use service::start_service;

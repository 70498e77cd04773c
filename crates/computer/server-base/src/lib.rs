//! The parts that the control plane, the bidder and the embedded requester share: their state directory, store, vault
//! and VMs.

pub mod accounts;
pub mod addresses;
pub mod agent;
pub mod api_profile;
pub mod credential;
pub mod encryption;
pub mod file_limit;
pub mod files;
pub mod findings;
pub mod forwarding;
pub mod infra;
pub mod kinds;
pub mod link_key;
pub mod log;
pub mod machines;
pub mod ownership;
pub mod peers;
pub mod ports;
pub mod providers;
pub mod record_rules;
pub mod relay_exposure;
pub mod requester_root;
#[cfg(feature = "test-util")]
pub mod simulated_nodes;
pub mod stores;
pub mod tasks;
pub mod vault_errors;
pub mod vaults;
pub mod webhook;

pub use gateway_protocol::kubeconfig;
pub use providers::Providers;

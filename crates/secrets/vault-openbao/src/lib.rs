//! The OpenBao drivers of the [`vault::Vault`] trait.
//!
//! An [`OpenBao`] is either a server that this process runs (the kind OpenBaoServer) or one that another party runs
//! (RemoteOpenBao). Both store secrets in a KV v2 engine, through a [`KvVault`].
//!
//! | Item | Purpose |
//! | --- | --- |
//! | [`Source`] | Locates the server and its credentials |
//! | [`OpenBao`] | Starts, unseals and probes the server, and renews the token |
//! | [`migration`] | Moves secrets between the embedded vault and OpenBao |
//! | [`kinds`], [`controller`] | Publish the server's health, and apply its declared configuration |
//! | [`transit`] | Wraps the store's key file |

mod backend;
mod client;
pub mod controller;
mod error;
mod health;
pub mod kinds;
mod kv;
pub mod migration;
mod options;
mod server;
mod sync;
pub mod transit;

pub use backend::OpenBao;
pub use error::Error;
pub use kv::KvVault;
pub use options::{EnginePath, Login, RemoteOptions, ServerOptions, Source};
pub use server::process::{find_server, stop_server};

//! The client for gateways, which builds on Linux, macOS and Windows. A gateway is the public API of a server.
//!
//! `socialweb-computer` runs the same commands, also against the gateway of its own host. The public modules exist for that
//! program alone.

#![expect(missing_docs, reason = "the crate is not an API, and clap would show many doc comments as help")]

pub mod account_names;
pub mod arguments;
mod command_line;
pub mod commands;
mod compose;
mod dotenv;
pub mod engine;
pub mod kubeconfig;
pub mod output;
pub mod paths;
mod platform;
pub mod program;
pub mod remote;

pub use command_line::main;

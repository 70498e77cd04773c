//! The client for gateways, which builds on Linux, macOS and Windows. A gateway is the public API of a server.
//!
//! `socialweb-computer` runs the same commands, also against the server of its host. The hidden modules exist for that
//! program alone, and can change in any release.

#[doc(hidden)]
pub mod account_names;
#[doc(hidden)]
pub mod arguments;
mod command_line;
#[doc(hidden)]
pub mod commands;
mod compose;
mod dotenv;
#[doc(hidden)]
pub mod engine;
#[doc(hidden)]
pub mod kubeconfig;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod paths;
mod platform;
#[doc(hidden)]
pub mod program;
#[doc(hidden)]
pub mod remote;

pub use command_line::main;

//! Building blocks for programs that run other programs as services: background processes, their logs, accounts and
//! executable digests, and a systemd client.

pub mod accounts;
pub mod digest;
pub mod helper;
pub mod output;
#[cfg(feature = "systemd")]
pub mod systemd;

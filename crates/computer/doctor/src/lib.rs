//! The checks of `doctor`, and the notifications that the operator receives when their errors change.
//!
//! Each check takes the names, paths or addresses that it examines. The module `server::doctor` derives them from the
//! server's configuration, and registers the checks.
//!
//! This crate is internal. The module `server::config` re-exports the items that other programs may rely on.

pub mod bucket;
pub mod certificate_files;
pub mod dns;
pub mod full_volumes;
pub mod headroom;
pub mod host;
pub mod issuers;
pub mod nfs;
mod notification_config;
pub mod notifications;
pub mod oauth;
pub mod phases;
pub mod ports;
pub mod suspended_nodes;
mod transitions;

pub use self::notification_config::{NotificationConfig, NotificationTarget};

use self::phases::Phases;
use server_base::findings::{Checks, Finding, Severity, probe};

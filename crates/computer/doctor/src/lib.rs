//! The checks of `doctor`, and the notifications that the operator receives when their errors change.
//!
//! Each check takes the names, paths or addresses that it examines. The module `server::doctor` derives them from the
//! server's configuration, and registers the checks.
//!
//! This crate is internal. The module `server::config` re-exports the items that other programs may rely on.

#[doc(hidden)]
pub mod bucket;
#[doc(hidden)]
pub mod certificate_files;
#[doc(hidden)]
pub mod dns;
#[doc(hidden)]
pub mod headroom;
#[doc(hidden)]
pub mod host;
#[doc(hidden)]
pub mod issuers;
#[doc(hidden)]
pub mod nfs;
mod notification_config;
#[doc(hidden)]
pub mod notifications;
#[doc(hidden)]
pub mod oauth;
#[doc(hidden)]
pub mod phases;
#[doc(hidden)]
pub mod ports;
#[doc(hidden)]
pub mod suspended_nodes;
mod transitions;

pub use self::notification_config::{NotificationConfig, NotificationTarget};

use self::phases::Phases;
use server_base::findings::{Checks, Finding, Severity, probe};

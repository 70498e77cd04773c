//! Installs, supervises and upgrades the server on a host.
//!
//! An [`Installation`] runs one [kind of server](ServerKind) under a *service manager*: systemd, or the
//! [`supervisor`] on hosts without it. The manager restarts the server and holds its listening sockets in between. VMs
//! are detached from the server, so they keep running. A *release* is one executable, identified by its SHA-256.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`install`], [`uninstall`] | Create and remove the account, the files and the service |
//! | [`upgrade`] | Switch to another release, and switch back if it does not become ready |
//! | [`vm_resources`] | Set aside the uids and the cgroup with which the server confines each VM |
//! | [`config`] | Convert the TOML configuration file to the server's flags |
//! | [`process`], [`mirror`] | Describe the long-lived processes as HostProcess objects, and publish them in the API |
//! | [`audit`] | Compare the files and the running processes with what was installed |

mod access;
mod account;
mod apparmor;
pub mod audit;
pub mod config;
mod conflicts;
mod downloads;
mod error;
mod files;
pub mod install;
mod installation;
mod layout;
mod manager;
pub mod mirror;
pub mod process;
mod releases;
mod service_id;
pub mod supervisor;
pub mod uninstall;
pub mod upgrade;
pub mod vm_resources;

pub use access::is_restored;
pub use error::Error;
pub use installation::Installation;
pub use layout::ServiceLayout;
pub use manager::{ManagerKind, Phase};
pub use releases::{BuildInfo, Release, Sha256};
pub use service_id::{ServerKind, ServiceId};

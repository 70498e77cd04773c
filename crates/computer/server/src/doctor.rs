//! The checks of `doctor`.

mod bucket;
mod certificate_files;
mod checks;
mod dns;
mod host;
mod nfs;
mod notifications;
mod oauth;
mod ports;
mod probe;
mod relays;
mod suspended_nodes;

pub use checks::check_offline;
pub(crate) use checks::start;
pub(crate) use suspended_nodes::register as check_suspended_nodes;

pub(crate) use server_base::findings::Checks;
pub use server_base::findings::{Finding, Report, Severity};

use crate::config::Config;
use std::sync::Arc;

/// The path in the root workspace at which the server responds with a [`Report`].
pub const PATH: &str = "/doctor";

/// Returns a client that trusts the public CAs, and that of `--link-relay-ca`.
fn client_tls(config: &Config) -> Arc<rustls::ClientConfig> {
    let mut roots = transport::roots::public();
    let private_ca = config.link.as_ref().and_then(|link| link.relay_ca_pem.as_deref()).unwrap_or_default();
    roots.extend(transport::roots::from_pem_lossy(private_ca.as_bytes()).roots);
    Arc::new(transport::tls::client(roots))
}

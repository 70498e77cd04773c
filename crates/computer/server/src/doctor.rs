//! Selects and registers the checks of `doctor`, most of which are in the crate of that name.

mod checks;
mod relays;
mod sign_in;
mod subjects;

pub use checks::check_offline;
pub(crate) use checks::start;

use crate::config::Config;
use server_base::findings::{Checks, Finding, Severity, probe};
use std::sync::Arc;

/// The path in the root workspace at which the server responds with a [`Report`](server_base::findings::Report).
pub const PATH: &str = "/doctor";

fn client_tls(config: &Config) -> Arc<rustls::ClientConfig> {
    probe::client_tls(config.link.as_ref())
}

//! Selects and registers the checks of `doctor`, most of which are in the crate of that name.

mod checks;
mod relays;
mod sign_in;
mod subjects;

pub use bidder_server::check_offline as check_bidder_offline;
pub(crate) use checks::start;
pub use checks::{check_offline, check_offline_with};
pub use requester_server::check_offline as check_requester_offline;

pub(crate) use server_base::findings::Checks;
pub use server_base::findings::{Finding, Report, Severity};

use crate::config::Config;
use server_base::findings::probe;
use std::sync::Arc;

/// The path in the root workspace at which the server responds with a [`Report`].
pub const PATH: &str = "/doctor";

fn client_tls(config: &Config) -> Arc<rustls::ClientConfig> {
    probe::client_tls(config.link.as_ref())
}

//! Obtains, stores and renews a server's certificates over ACME.
//!
//! [`Certificates`] is the [`CertificateSource`](transport::certificates::CertificateSource) of the servers that
//! terminate TLS. Each certificate has one *subject*: a host name or a wildcard. The operator's subjects are ordered at
//! startup and renewed on a timer. A tenant's subject is ordered and renewed only when a caller requests it, so an
//! unused certificate expires and is later removed.
//!
//! | Module | Job |
//! | --- | --- |
//! | `source` | Answers handshakes from the cache or the vault, and queues orders |
//! | `orders` | Runs the queued orders |
//! | `delegation` | Passes the queued orders to the replica that runs them |
//! | `maintenance` | Renews the operator's certificates, removes expired ones, and reports the status |
//! | `allowance`, `record`, `subjects` | Pure decisions: the CA's limits, back-off, and the subject of a name |
//! | `cache`, `storage` | The certificates in memory, and the layout in the vault |

mod allowance;
mod cache;
mod delegation;
mod maintenance;
mod orders;
mod record;
mod source;
mod storage;
mod subjects;
#[cfg(test)]
mod tests;

pub use acme::{DnsProvider, LETS_ENCRYPT};
pub use allowance::{Limits, Shares};
pub use maintenance::{Status, SubjectStatus};
pub use record::{Cause, Failure};
pub use source::Certificates;

use jiff::Timestamp;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The settings of [`Certificates`].
pub struct Options {
    /// The URL of the CA's directory. Each directory has its own account, certificates and allowance.
    pub directory: String,
    /// The roots (PEM) that certify the directory's server, instead of the public ones.
    pub roots: Option<Vec<u8>>,
    /// The contact address of the account.
    pub email: Option<String>,
    /// The operator's host names.
    pub operator_names: Vec<String>,
    /// The provider of DNS-01 challenges.
    pub dns: Option<DnsProvider>,
    /// The domains that get a wildcard certificate. They apply only with `dns`.
    pub wildcard_domains: Vec<String>,
    /// The limits on orders.
    pub limits: Limits,
    /// The shares of single tenants.
    pub shares: Option<Arc<dyn Shares>>,
    /// The number of tenants' certificates in memory, and the number of remembered refusals.
    pub cache_capacity: NonZeroUsize,
    /// The number of tenants' orders that run at once. The operator's orders do not count.
    pub max_concurrent_orders: usize,
    /// The number of orders of one holder that run at once.
    pub max_concurrent_orders_per_holder: usize,
    /// The number of tenants' orders that run or wait.
    pub max_pending_orders: usize,
    /// The number of orders of one tenant that run or wait.
    pub max_pending_orders_per_tenant: usize,
    /// How long a caller waits for a certificate that is not cached.
    pub wait_timeout: Duration,
}

impl Options {
    /// Returns the default settings for the CA with this directory.
    pub fn new(directory: impl Into<String>) -> Self {
        Self {
            directory: directory.into(),
            roots: None,
            email: None,
            operator_names: Vec::new(),
            dns: None,
            wildcard_domains: Vec::new(),
            limits: Limits::default(),
            shares: None,
            cache_capacity: NonZeroUsize::new(1024).expect("the capacity is not zero"),
            max_concurrent_orders: 8,
            max_concurrent_orders_per_holder: 2,
            max_pending_orders: 256,
            max_pending_orders_per_tenant: 8,
            wait_timeout: Duration::from_secs(60),
        }
    }

    /// Returns the operator's subjects that need the HTTP-01 challenge, and so a listener on port 80.
    pub fn http_subjects(&self) -> Vec<String> {
        let subjects = subjects::Subjects::new(self);
        subjects.operator().iter().filter(|subject| !subjects.uses_dns(subject)).cloned().collect()
    }
}

/// A time, in seconds since the Unix epoch.
type UnixTime = u64;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const WEEK: u64 = 7 * DAY;

fn unix_time(time: SystemTime) -> UnixTime {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn now() -> UnixTime {
    unix_time(SystemTime::now())
}

/// Formats a time in Unix seconds as RFC 3339.
pub fn format_time(unix_seconds: u64) -> String {
    Timestamp::from_second(unix_seconds.try_into().unwrap_or(i64::MAX)).unwrap_or(Timestamp::MAX).to_string()
}

/// Returns a short hash, which takes the place of a text of any length in paths and in the ledger.
fn fingerprint(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    data_encoding::HEXLOWER.encode(&digest.as_ref()[..8])
}

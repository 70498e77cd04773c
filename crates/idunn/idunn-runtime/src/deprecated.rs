//! Deprecated aliases of renamed items.

use crate::{Challenge, FailedCheck, HealthReport, Name, ProbeError, ReportVerifier, ResponseError, Service};
use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The former name of [`MAX_REQUEST_BYTES`](crate::MAX_REQUEST_BYTES).
#[deprecated(note = "renamed to `MAX_REQUEST_BYTES`")]
pub const MOST_REQUEST_BYTES: usize = crate::MAX_REQUEST_BYTES;

/// The former name of [`MAX_RESPONSE_BYTES`](crate::MAX_RESPONSE_BYTES).
#[deprecated(note = "renamed to `MAX_RESPONSE_BYTES`")]
pub const MOST_ANSWER_BYTES: usize = crate::MAX_RESPONSE_BYTES;

#[doc(hidden)]
#[deprecated(note = "renamed to `request_health_report`")]
pub fn ask(
    endpoint: &str,
    target: &Name,
    challenge: &Challenge,
    timeout: Duration,
) -> Result<HealthReport, ProbeError> {
    crate::request_health_report(endpoint, target, challenge, timeout)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `request_health_report_over`")]
pub fn ask_over(
    connection: UnixStream,
    target: &Name,
    challenge: &Challenge,
    timeout: Duration,
) -> Result<HealthReport, ProbeError> {
    crate::request_health_report_over(connection, target, challenge, timeout)
}

#[doc(hidden)]
#[deprecated(note = "renamed to `parse_response`")]
pub fn presence_of(target: &Name, nonce: &str, response: &[u8]) -> Result<HealthReport, ResponseError> {
    crate::parse_response(target, nonce, response)
}

impl ReportVerifier<'_> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `failed_checks`")]
    #[must_use]
    pub fn against(&self, presence: &HealthReport) -> Vec<FailedCheck> {
        self.failed_checks(presence)
    }
}

impl Service {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `standalone`")]
    #[must_use]
    pub fn alone() -> Self {
        Self::standalone()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `serve_probe_socket`")]
    pub fn attend(&self) -> io::Result<()> {
        self.serve_probe_socket()
    }
}

#[doc(hidden)]
#[deprecated(note = "renamed to `HealthReport`")]
pub type Presence = crate::HealthReport;

#[doc(hidden)]
#[deprecated(note = "renamed to `ProcessSpec`")]
pub type Expected = crate::ProcessSpec;

#[doc(hidden)]
#[deprecated(note = "renamed to `InstanceCertificate`")]
pub type Activation = crate::InstanceCertificate;

#[doc(hidden)]
#[deprecated(note = "renamed to `ReportVerifier`")]
pub type Evidence<'a> = crate::ReportVerifier<'a>;

#[doc(hidden)]
#[deprecated(note = "renamed to `FailedCheck`")]
pub type Disagreement = crate::FailedCheck;

#[doc(hidden)]
#[deprecated(note = "renamed to `StartupConfig`")]
pub type Handover = crate::StartupConfig;

#[doc(hidden)]
pub use crate::StartupConfigError as HandoverError;

#[doc(hidden)]
#[deprecated(note = "renamed to `IdentityBundle`")]
pub type Bundle = crate::IdentityBundle;

#[doc(hidden)]
pub use crate::ProbeError as AskError;

#[doc(hidden)]
pub use crate::ResponseError as AnswerError;

#[doc(hidden)]
pub use crate::PROBE_SOCKET_ENV as PRESENCE_SOCKET;

#[doc(hidden)]
pub use crate::SERVICE_KEY_ENV as PRESENCE_IDENTITY;

#[doc(hidden)]
pub use crate::INSTANCE_KEY_ENV as ACTIVATION_KEY;

#[doc(hidden)]
pub use crate::LISTEN_ADDRESS_ENV as CANDIDATE_BIND;

impl crate::TrustAnchor {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `for_service`")]
    #[must_use]
    pub fn for_presence(target: Name, runtime: Name, key: crate::PublicKey, bound_at: u64) -> Self {
        Self::for_service(target, runtime, key, bound_at)
    }
}

impl HealthReport {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_signed_by_instance`")]
    #[must_use]
    pub fn is_signed_by_activation(&self, key: &crate::PublicKey) -> bool {
        Self::is_signed_by_instance(self, key)
    }
}

#[doc(hidden)]
pub use crate::{IDENTITY_BUNDLE_ENV as BUNDLE, PROBE_PATH as PATH, WRITE_LEASE_ENV as WRITE_LEASE};

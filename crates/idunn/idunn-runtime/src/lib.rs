//! The library for services that run under Idunn, the deployment daemon, and the records that they exchange with it.
//!
//! A service creates a [`Service`], listens on its address, and responds to Idunn's probes with a signed report of its
//! identity and health. It holds a [`WriteGuard`] during each write:
//!
//! ```text
//! let service = Service::from_environment()?;              // or Service::standalone(), to run without Idunn
//! let listener = TcpListener::bind(service.address().unwrap_or(DEVELOPMENT))?;
//! service.report(Health::Active, "");
//! ...                                                      // POST /cultnet/snapshot:
//! let response = service.answer(&request_body)?;
//! ...                                                      // hold until the write is durable:
//! let guard = service.lease().write()?;                    // on error, respond with 503
//! ```
//!
//! A worker without a network endpoint calls [`Service::serve_probe_socket`] instead of listening.
//!
//! `docs/idunn/wire-format.md` specifies the protocol for services in other languages.

pub mod cultlib;
mod digest;
mod lease;
mod name;
mod probe;
mod records;
mod service;
mod signing;
mod startup_config;
mod verify;
mod wire;

pub use digest::{Digest, ParseDigestError};
pub use lease::{GrantError, LeaseFile, NoLease, WriteGuard, WriteLease};
pub use name::{Name, ParseNameError};
pub use os_linux::termination::Termination;
pub use probe::{ProbeError, request_health_report, request_health_report_over};
pub use records::{
    Algorithm, Capability, Dependency, DependencyKind, Health, HealthReport, InstanceCertificate, Issuer, Lease,
    ProcessSpec, Route, Startup, Transport, TrustAnchor,
};
pub use service::{Service, ServiceError};
pub use signing::{IdentityId, KeyFileError, ParseIdentityError, PublicKey, Role, SigningKey, new_seed};
pub use startup_config::{
    IDENTITY_BUNDLE_ENV, INSTANCE_KEY_ENV, IdentityBundle, LISTEN_ADDRESS_ENV, PROBE_SOCKET_ENV, SERVICE_KEY_ENV,
    StartupConfig, StartupConfigError, WRITE_LEASE_ENV,
};
pub use verify::{Challenge, FailedCheck, Limits, ReportVerifier};
pub use wire::{
    CONTENT_TYPE, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, PROBE_PATH, RequestError, ResponseError, parse_response,
    read_frame, request, write_frame,
};

/// Returns the Unix time in milliseconds, as used in records, or zero if the clock is before 1970.
#[must_use]
pub fn unix_millis() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

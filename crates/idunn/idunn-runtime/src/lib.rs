//! The library for services that run under Idunn, the deployment daemon, and the records that they exchange with it.
//!
//! A service creates a [`Service`], listens on its address, reports its health, and responds to Idunn's challenges with
//! a *presence*: a signed statement of its identity and health. It holds a [`WriteGuard`] during each write:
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
//! A worker without a network endpoint calls [`Service::serve_presence_socket`] instead of listening.
//!
//! `docs/idunn-wire-format.md` specifies the protocol for services in other languages.

mod ask;
mod deprecated;
mod digest;
mod handover;
mod lease;
mod name;
mod proof;
mod records;
mod service;
mod signing;
mod wire;

pub use ask::{AskError, request_presence, request_presence_over};
pub use deprecated::*;
pub use digest::{Digest, ParseDigestError};
pub use handover::{
    ACTIVATION_KEY, BUNDLE, Bundle, CANDIDATE_BIND, Handover, HandoverError, PRESENCE_IDENTITY, PRESENCE_SOCKET,
    WRITE_LEASE,
};
pub use lease::{GrantError, LeaseFile, NoLease, WriteGuard, WriteLease};
pub use name::{Name, ParseNameError};
pub use os_linux::termination::Termination;
pub use proof::{Challenge, Disagreement, Evidence, Limits};
pub use records::{
    Activation, Algorithm, Capability, Dependency, DependencyKind, Expected, Health, Issuer, Lease, Presence, Route,
    Startup, Transport, TrustAnchor,
};
pub use service::{Service, ServiceError};
pub use signing::{IdentityId, KeyFileError, ParseIdentityError, PublicKey, Role, SigningKey, new_seed};
pub use wire::{
    AnswerError, CONTENT_TYPE, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, PATH, RequestError, parse_response, read_frame,
    request, write_frame,
};

/// Returns the Unix time in milliseconds, as used in records, or zero if the clock is before 1970.
#[must_use]
pub fn unix_millis() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

//! What a service needs to run under Idunn, and the records that both sides read.
//!
//! A service opens its [`Service`], listens where that says, answers questions about its presence, reports how it is,
//! and takes a [`WriteGuard`] around each write of its state:
//!
//! ```text
//! let service = Service::from_environment()?;              // or Service::alone(), to run without Idunn
//! let listener = TcpListener::bind(service.address().unwrap_or(DEVELOPMENT))?;
//! service.report(Health::Active, "");
//! ...                                                      // POST /cultnet/snapshot:
//! let answer = service.answer(&request_body)?;
//! ...                                                      // before a write, until it is on the disk:
//! let guard = service.lease().write()?;                    // refused: answer "503, try again"
//! ```
//!
//! A worker, to which nobody connects, calls [`Service::attend`] instead of listening.
//!
//! `docs/idunn-wire-format.md` tells the same to services in other languages.

mod ask;
mod digest;
mod handover;
mod lease;
mod name;
mod proof;
mod records;
mod service;
mod signing;
mod wire;

pub use ask::{AskError, ask, ask_over};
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
    AnswerError, CONTENT_TYPE, MOST_ANSWER_BYTES, MOST_REQUEST_BYTES, PATH, RequestError, presence_of, read_frame,
    request, write_frame,
};

/// Milliseconds since 1970, as records tell times.
///
/// # Panics
/// Never: a clock before 1970 reads as 1970.
#[must_use]
pub fn unix_millis() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

//! Rents the VMs that Infra objects and records declare.
//!
//! An *Infra* lists *contracts*, each of which describes one VM to rent from the compute market. An *EphemeralInfra*
//! also has a time limit. Both exist twice: as an object in an account's workspace, and as a public record in the
//! owner's AT Protocol repository. The controller keeps the two equal, and rents through [`rental::Rentals`].
//! A *ComputeContract* is a single contract that has no record.
//!
//! The crate also serves AtprotoRecord, AtprotoRecordWatch and EventSource, which publish and mirror other records.
//!
//! To serve the API, register [`definitions`] with the API server, request [`scopes`] at sign-in, and call [`start`].
//! See `docs/guides/infra.md`, and `docs/glossary.md` for the terms.

mod compute_contract;
mod controller;
mod declaration;
mod guest_services;
mod index;
mod kinds;
mod lifecycle;
mod nodes;
mod record;
mod records;
mod request;
mod rules;
mod secrets;
mod status;
mod sync;
mod unsupported;

pub use controller::{Dependencies, Handle, start};
pub use kinds::{definitions, is_own_resource, max_objects_per_account, scopes};
pub use records::{publishes_as_owner, reserved_collection_advice};

use std::time::Duration;

/// The annotation with which the controller marks an object that it has created from a record. Its value is the
/// record's key. The API server must remove it from the objects that other clients create.
pub const IMPORTED_ANNOTATION: &str = "socialweb.computer/imported-record";

/// Settings and limits of the controller.
#[derive(Clone, Debug)]
pub struct Options {
    /// The event streams that announce changes to records.
    pub sources: Vec<market::Source>,
    /// The AT Protocol relays that are asked to crawl the PDS of an account that imports its records.
    pub relays: Vec<atproto::Url>,
    /// The time between two reads of a record for which no stream has announced a change.
    pub poll_interval: Duration,
    /// The time after which a deleted object is removed, even if its VMs or its record have not ended.
    pub finalizer_timeout: Duration,
    /// How long an object that was created from a record remains after it has ended.
    pub ended_retention: Duration,
}

impl Options {
    /// Returns the default options. The controller polls more often if there are no `sources`.
    pub fn new(sources: Vec<market::Source>) -> Self {
        Self {
            poll_interval: Duration::from_secs(if sources.is_empty() { 60 } else { 300 }),
            sources,
            relays: Vec::new(),
            finalizer_timeout: Duration::from_secs(15 * 60),
            ended_retention: Duration::from_secs(24 * 3600),
        }
    }
}

/// Returns the first `digits` hexadecimal digits of the SHA-256 hash of `text`.
fn hash(text: &str, digits: usize) -> String {
    data_encoding::HEXLOWER.encode(&atproto::sha256(text)[..digits / 2])
}

/// Shortens a DNS label as far as necessary to append a hash of `seed`.
fn label_with_hash(label: &str, seed: &str) -> String {
    const MAX_PREFIX_CHARS: usize = 54;
    let prefix: String = label.chars().take(MAX_PREFIX_CHARS).collect();
    format!("{}-{}", prefix.trim_end_matches('-'), hash(seed, 8))
}

fn is_dns_label(name: &str) -> bool {
    apimachinery::validation::dns1123_label(name).is_empty()
}

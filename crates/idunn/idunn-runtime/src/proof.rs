//! Verifies that a presence (a service's signed statement of identity and health) is fresh and comes from the expected
//! process.
//!
//! The verifier sends a `Challenge`, collects the values that it expects in an `Evidence`, and compares the response
//! with them. A presence has two signatures: one by the service's long-lived key, which the *trust anchor* record
//! names, and one by a key unique to the process, which the *activation* record names.

use crate::Digest;
use crate::records::{Activation, Capability, Expected, Presence, TrustAnchor};
use crate::signing::{IdentityId, Role, new_seed};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io;
use std::time::Duration;

/// A request with a nonce, so that responses cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// An unpredictable value with which [`Presence::detail`] must begin.
    pub nonce: String,
    /// The creation time, in Unix milliseconds.
    pub asked_at: u64,
}

impl Challenge {
    /// Creates a challenge. `subject` is one word that identifies its purpose in the service's log.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn new(subject: &str, now: u64) -> io::Result<Self> {
        Ok(Self { nonce: format!("{subject}:{}", Digest::of(new_seed()?).hex()), asked_at: now })
    }
}

/// Limits on the timestamp of a presence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum age.
    pub age: Duration,
    /// How far the clock of another host may be ahead.
    pub skew: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { age: Duration::from_secs(30), skew: Duration::from_secs(2) }
    }
}

/// The expected values against which a presence is verified.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// The release and configuration that the process should be running.
    pub expected: &'a Expected,
    /// The record that was issued when the process was started.
    pub activation: &'a Activation,
    /// The trusted service key.
    pub anchor: &'a TrustAnchor,
    /// The digest of the write lease (the right to write data) that the process must hold, or `None` if it must hold
    /// none.
    pub lease: Option<Digest>,
    /// The challenge that was sent. Passive observers pass `None`, which skips the nonce check.
    pub challenge: Option<&'a Challenge>,
    /// The last sequence number seen from this activation, or 0.
    pub after_sequence: u64,
    /// The current time, in Unix milliseconds.
    pub now: u64,
    /// The limits on age and clock skew.
    pub limits: Limits,
}

/// A failed check of a presence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disagreement {
    /// The name of the check, such as `signer-identity`.
    pub code: String,
    /// The expected value.
    pub expected: Option<String>,
    /// The actual value.
    pub observed: Option<String>,
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let display = |value: &Option<String>| value.as_deref().unwrap_or("nothing").to_owned();
        write!(f, "{}: expected {}, found {}", self.code, display(&self.expected), display(&self.observed))
    }
}

impl Evidence<'_> {
    /// Verifies a presence and returns the failed checks, so an empty result means that it is valid. The reported
    /// health, [`Presence::state`], is not checked.
    #[must_use]
    pub fn failed_checks(&self, presence: &Presence) -> Vec<Disagreement> {
        let mut findings = Findings::default();
        self.check_identity(presence, &mut findings);
        self.check_signatures(presence, &mut findings);
        self.check_freshness(presence, &mut findings);
        self.check_capabilities(presence, &mut findings);
        findings.0
    }

    fn check_identity(&self, presence: &Presence, findings: &mut Findings) {
        let (expected, activation) = (self.expected, self.activation);
        let digest = expected.digest();
        findings.check_eq("activation-witness", &digest, &activation.expected);
        findings.check_eq("target", &expected.target, &presence.target);
        findings.check_eq("expected-projection", &digest, &presence.expected);
        findings.check_eq("plan-id", &expected.plan, &presence.plan);
        findings.check_eq("incarnation-id", &expected.incarnation, &presence.incarnation);
        findings.check_eq("release-id", &expected.release, &presence.release);
        findings.check_eq("activation", &activation.digest(), &presence.activation);
        findings.check_option_eq("state-generation", &expected.state_generation, &presence.state_generation);
        findings.check_option_eq("state-contract", &expected.state_contract, &presence.state_contract);
        findings.check_eq("runtime-id", &expected.runtime, &presence.runtime);
        findings.check_eq("instance-id", &activation.instance, &presence.instance);
        findings.check_eq("health-contract", &expected.health_contract, &presence.health_contract);
        let endpoint = expected.route.as_ref().map(|route| &route.candidate_endpoint);
        findings.check_option_eq("bound-endpoint", &endpoint, &presence.bound_endpoint.as_ref());
        findings.check_option_eq("projected-write-lease", &self.lease, &presence.lease);
    }

    fn check_signatures(&self, presence: &Presence, findings: &mut Findings) {
        let (expected, activation, anchor) = (self.expected, self.activation, self.anchor);
        let canonical = TrustAnchor::for_presence(
            expected.target.clone(),
            expected.runtime.clone(),
            anchor.public_key,
            anchor.bound_at,
        );
        if *anchor != (TrustAnchor { expires_at: anchor.expires_at, ..canonical }) {
            findings.add("trust-anchor", format!("one for the presence of {}", expected.target), &anchor.id);
        }
        if anchor.expires_at.is_some_and(|expiry| expiry <= self.now) {
            findings.add("trust-anchor", "one that holds", "one that expired");
        }
        findings.check_eq("signer-identity", &expected.signer, &IdentityId::of(Role::Service, &anchor.public_key));
        findings.check_eq("signer-identity", &expected.signer, &presence.signer);
        findings.check_eq("activation-signer", &activation.signer, &presence.activation_signer);
        if !presence.is_signed_by_service(&anchor.public_key) {
            findings.add("signature", "the service's", "another");
        }
        if !presence.is_signed_by_activation(&activation.public_key) {
            findings.add("activation-signature", "that of this start", "another");
        }
    }

    fn check_freshness(&self, presence: &Presence, findings: &mut Findings) {
        let millis = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let (observed_at, max_age_ms, max_skew_ms) =
            (presence.observed_at, millis(self.limits.age), millis(self.limits.skew));
        if observed_at.saturating_add(max_age_ms) < self.now {
            findings.add(
                "observed-at",
                format!("at most {max_age_ms} ms ago"),
                format!("{} ms ago", self.now - observed_at),
            );
        }
        if observed_at > self.now.saturating_add(max_skew_ms) {
            findings.add(
                "observed-at",
                format!("at most {max_skew_ms} ms ahead"),
                format!("{} ms ahead", observed_at - self.now),
            );
        }
        if presence.sequence <= self.after_sequence {
            findings.add("sequence", format!("more than {}", self.after_sequence), presence.sequence);
        }
        let Some(challenge) = self.challenge else { return };
        if observed_at < challenge.asked_at {
            findings.add(
                "observed-at",
                "after the question",
                format!("{} ms before", challenge.asked_at - observed_at),
            );
        }
        let echoed_nonce = presence.detail.split(' ').next().unwrap_or_default();
        findings.check_eq("challenge", &challenge.nonce.as_str(), &echoed_nonce);
    }

    fn check_capabilities(&self, presence: &Presence, findings: &mut Findings) {
        let same_interface = |one: &Capability, other: &Capability| {
            (&one.capability, &one.schema, &one.compatibility)
                == (&other.capability, &other.schema, &other.compatibility)
        };
        for (index, required) in self.expected.capabilities.iter().enumerate() {
            let Some(offered) = presence.capabilities.iter().find(|offered| same_interface(required, offered)) else {
                let code = format!("expected-capability-{index:03}-missing");
                findings.0.push(Disagreement { code, expected: Some(required.capability.to_string()), observed: None });
                continue;
            };
            if offered.capacity < required.capacity {
                findings.add(&format!("expected-capability-{index:03}-capacity"), required.capacity, offered.capacity);
            }
        }
    }
}

#[derive(Default)]
struct Findings(Vec<Disagreement>);

impl Findings {
    fn add(&mut self, code: &str, expected: impl ToString, observed: impl ToString) {
        let (expected, observed) = (Some(expected.to_string()), Some(observed.to_string()));
        self.0.push(Disagreement { code: code.to_owned(), expected, observed });
    }

    fn check_eq<T: PartialEq + ToString>(&mut self, code: &str, expected: &T, observed: &T) {
        if expected != observed {
            self.add(code, expected.to_string(), observed.to_string());
        }
    }

    fn check_option_eq<T: PartialEq + ToString>(&mut self, code: &str, expected: &Option<T>, observed: &Option<T>) {
        if expected != observed {
            let display = |value: &Option<T>| value.as_ref().map(T::to_string);
            let (expected, observed) = (display(expected), display(observed));
            self.0.push(Disagreement { code: code.to_owned(), expected, observed });
        }
    }
}

//! Judges a presence: whether it proves that the one process that is meant runs, and if not, why.

use crate::Digest;
use crate::records::{Activation, Capability, Expected, Presence, TrustAnchor};
use crate::signing::{IdentityId, Role, new_seed};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io;
use std::time::Duration;

/// A question that can be answered only after it was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// What the answer must begin with; nobody can guess it.
    pub nonce: String,
    /// When it was asked, in milliseconds since 1970.
    pub asked_at: u64,
}

impl Challenge {
    /// Asks for `subject`, a word that says in the service's log what the question is for.
    ///
    /// # Errors
    /// When the system has no random bytes.
    pub fn new(subject: &str, now: u64) -> io::Result<Self> {
        Ok(Self { nonce: format!("{subject}:{}", Digest::of(new_seed()?).hex()), asked_at: now })
    }
}

/// How old and how early a presence may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The greatest age.
    pub age: Duration,
    /// How far the clock of another host may be ahead.
    pub skew: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { age: Duration::from_secs(30), skew: Duration::from_secs(2) }
    }
}

/// What a presence is measured by.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    /// What was sealed.
    pub expected: &'a Expected,
    /// The start that is meant.
    pub activation: &'a Activation,
    /// Whose signature counts.
    pub anchor: &'a TrustAnchor,
    /// The lease that it must have, or that it must have none.
    pub lease: Option<Digest>,
    /// The question that it must answer. Without one it is merely fresh, for whoever only watches.
    pub challenge: Option<&'a Challenge>,
    /// The last sequence number seen of this activation, 0 for none.
    pub after_sequence: u64,
    /// Now, in milliseconds since 1970.
    pub now: u64,
    /// Bounds of its age.
    pub limits: Limits,
}

/// One way in which a presence is not what it should be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disagreement {
    /// What does not match, such as `signer-identity`.
    pub code: String,
    /// What it should be.
    pub expected: Option<String>,
    /// What it is.
    pub observed: Option<String>,
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: &Option<String>| value.as_deref().unwrap_or("nothing").to_owned();
        write!(f, "{}: expected {}, found {}", self.code, text(&self.expected), text(&self.observed))
    }
}

impl Evidence<'_> {
    /// Everything that speaks against a presence. Nothing does when the process that is meant made it, for this
    /// question. How it is, [`Presence::state`], is for the caller to judge.
    #[must_use]
    pub fn against(&self, presence: &Presence) -> Vec<Disagreement> {
        let mut found = Findings::default();
        self.identity(presence, &mut found);
        self.signatures(presence, &mut found);
        self.freshness(presence, &mut found);
        self.capabilities(presence, &mut found);
        found.0
    }

    fn identity(&self, presence: &Presence, found: &mut Findings) {
        let (expected, activation) = (self.expected, self.activation);
        let digest = expected.digest();
        found.same("activation-witness", &digest, &activation.expected);
        found.same("target", &expected.target, &presence.target);
        found.same("expected-projection", &digest, &presence.expected);
        found.same("plan-id", &expected.plan, &presence.plan);
        found.same("incarnation-id", &expected.incarnation, &presence.incarnation);
        found.same("release-id", &expected.release, &presence.release);
        found.same("activation", &activation.digest(), &presence.activation);
        found.same_option("state-generation", &expected.state_generation, &presence.state_generation);
        found.same_option("state-contract", &expected.state_contract, &presence.state_contract);
        found.same("runtime-id", &expected.runtime, &presence.runtime);
        found.same("instance-id", &activation.instance, &presence.instance);
        found.same("health-contract", &expected.health_contract, &presence.health_contract);
        let endpoint = expected.route.as_ref().map(|route| &route.candidate_endpoint);
        found.same_option("bound-endpoint", &endpoint, &presence.bound_endpoint.as_ref());
        found.same_option("projected-write-lease", &self.lease, &presence.lease);
    }

    fn signatures(&self, presence: &Presence, found: &mut Findings) {
        let (expected, activation, anchor) = (self.expected, self.activation, self.anchor);
        let right = TrustAnchor::for_presence(
            expected.target.clone(),
            expected.runtime.clone(),
            anchor.public_key,
            anchor.bound_at,
        );
        if *anchor != (TrustAnchor { expires_at: anchor.expires_at, ..right }) {
            found.add("trust-anchor", format!("one for the presence of {}", expected.target), &anchor.id);
        }
        if anchor.expires_at.is_some_and(|end| end <= self.now) {
            found.add("trust-anchor", "one that holds", "one that expired");
        }
        found.same("signer-identity", &expected.signer, &IdentityId::of(Role::Service, &anchor.public_key));
        found.same("signer-identity", &expected.signer, &presence.signer);
        found.same("activation-signer", &activation.signer, &presence.activation_signer);
        if !presence.is_signed_by_service(&anchor.public_key) {
            found.add("signature", "the service's", "another");
        }
        if !presence.is_signed_by_activation(&activation.public_key) {
            found.add("activation-signature", "that of this start", "another");
        }
    }

    fn freshness(&self, presence: &Presence, found: &mut Findings) {
        let millis = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let (at, age, skew) = (presence.observed_at, millis(self.limits.age), millis(self.limits.skew));
        if at.saturating_add(age) < self.now {
            found.add("observed-at", format!("at most {age} ms ago"), format!("{} ms ago", self.now - at));
        }
        if at > self.now.saturating_add(skew) {
            found.add("observed-at", format!("at most {skew} ms ahead"), format!("{} ms ahead", at - self.now));
        }
        if presence.sequence <= self.after_sequence {
            found.add("sequence", format!("more than {}", self.after_sequence), presence.sequence);
        }
        let Some(challenge) = self.challenge else { return };
        if at < challenge.asked_at {
            found.add("observed-at", "after the question", format!("{} ms before", challenge.asked_at - at));
        }
        let answered = presence.detail.split(' ').next().unwrap_or_default();
        found.same("challenge", &challenge.nonce.as_str(), &answered);
    }

    fn capabilities(&self, presence: &Presence, found: &mut Findings) {
        let same = |one: &Capability, other: &Capability| {
            (&one.capability, &one.schema, &one.compatibility)
                == (&other.capability, &other.schema, &other.compatibility)
        };
        for (number, wanted) in self.expected.capabilities.iter().enumerate() {
            let Some(offered) = presence.capabilities.iter().find(|offered| same(wanted, offered)) else {
                let code = format!("expected-capability-{number:03}-missing");
                found.0.push(Disagreement { code, expected: Some(wanted.capability.to_string()), observed: None });
                continue;
            };
            if offered.capacity < wanted.capacity {
                found.add(&format!("expected-capability-{number:03}-capacity"), wanted.capacity, offered.capacity);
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

    fn same<T: PartialEq + ToString>(&mut self, code: &str, expected: &T, observed: &T) {
        if expected != observed {
            self.add(code, expected.to_string(), observed.to_string());
        }
    }

    fn same_option<T: PartialEq + ToString>(&mut self, code: &str, expected: &Option<T>, observed: &Option<T>) {
        if expected != observed {
            let text = |value: &Option<T>| value.as_ref().map(T::to_string);
            let (expected, observed) = (text(expected), text(observed));
            self.0.push(Disagreement { code: code.to_owned(), expected, observed });
        }
    }
}

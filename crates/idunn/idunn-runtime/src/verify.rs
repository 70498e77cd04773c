//! Verifies that a service's signed health report is fresh and comes from the expected process.
//!
//! The caller sends a `Challenge`, puts the values that it expects in a `ReportVerifier`, and checks the response with
//! it. A report has two signatures: one by the service's long-lived key, whose public half is the trust anchor, and one
//! by a key unique to the process, whose public half is in the process's certificate.
//!
//! Check names and messages use the protocol's terms: *activation* is the certificate, *presence* is the report, and
//! the *question* is the challenge.

use crate::Digest;
use crate::records::{Capability, Health, HealthReport, InstanceCertificate, ProcessSpec, TrustAnchor};
use crate::signing::{IdentityId, Role, new_seed};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io;
use std::time::Duration;

/// A request with a nonce, so that responses cannot be replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// An unpredictable value that the first word of [`HealthReport::detail`] must repeat.
    pub nonce: String,
    /// The creation time, in Unix milliseconds.
    #[serde(rename = "asked_at")]
    pub sent_at: u64,
}

impl Challenge {
    /// Creates a challenge. `subject` is one word that identifies its purpose in the service's log.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn new(subject: &str, now: u64) -> io::Result<Self> {
        Ok(Self { nonce: format!("{subject}:{}", Digest::of(new_seed()?).hex()), sent_at: now })
    }
}

/// Limits on the timestamp of a health report.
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

/// The expected values against which a health report is verified.
#[derive(Clone, Copy, Debug)]
pub struct ReportVerifier<'a> {
    /// The release and configuration that the process should be running.
    pub expected: &'a ProcessSpec,
    /// The certificate that the deployment daemon issued when it started the process.
    pub activation: &'a InstanceCertificate,
    /// The trusted service key.
    pub anchor: &'a TrustAnchor,
    /// The digest of the write lease (the right to write data) that the process must hold, or `None` if it must hold
    /// none.
    pub lease: Option<Digest>,
    /// The challenge that was sent. Passive observers pass `None`, which skips the nonce check.
    pub challenge: Option<&'a Challenge>,
    /// The last sequence number seen from this process, or 0.
    pub after_sequence: u64,
    /// The current time, in Unix milliseconds.
    pub now: u64,
    /// The limits on age and clock skew.
    pub limits: Limits,
}

/// A failed check of a health report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedCheck {
    /// The name of the check, such as `signer-identity`.
    pub code: String,
    /// The expected value.
    pub expected: Option<String>,
    /// The actual value.
    pub observed: Option<String>,
}

impl fmt::Display for FailedCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let display = |value: &Option<String>| value.as_deref().unwrap_or("nothing").to_owned();
        write!(f, "{}: expected {}, found {}", self.code, display(&self.expected), display(&self.observed))
    }
}

impl ReportVerifier<'_> {
    /// Verifies a health report and returns the failed checks, so an empty result means that it is valid. The reported
    /// health, [`HealthReport::state`], is not checked.
    #[must_use]
    pub fn failed_checks(&self, report: &HealthReport) -> Vec<FailedCheck> {
        let mut findings = Findings::default();
        self.check_identity(report, &mut findings);
        self.check_signatures(report, &mut findings);
        self.check_freshness(report, &mut findings);
        self.check_capabilities(report, &mut findings);
        findings.0
    }

    /// Checks that the certificate belongs to the process spec, and that the report repeats the values of both and
    /// names the expected write lease.
    fn check_identity(&self, report: &HealthReport, findings: &mut Findings) {
        let (spec, certificate) = (self.expected, self.activation);
        let digest = spec.digest();
        findings.check_eq("activation-witness", &digest, &certificate.expected);
        findings.check_eq("target", &spec.target, &report.target);
        findings.check_eq("expected-projection", &digest, &report.expected);
        findings.check_eq("plan-id", &spec.plan, &report.plan);
        findings.check_eq("incarnation-id", &spec.incarnation, &report.incarnation);
        findings.check_eq("release-id", &spec.release, &report.release);
        findings.check_eq("activation", &certificate.digest(), &report.activation);
        findings.check_option_eq("state-generation", &spec.state_generation, &report.state_generation);
        findings.check_option_eq("state-contract", &spec.state_contract, &report.state_contract);
        findings.check_eq("runtime-id", &spec.runtime, &report.runtime);
        findings.check_eq("instance-id", &certificate.instance, &report.instance);
        findings.check_eq("health-contract", &spec.health_contract, &report.health_contract);
        let endpoint = spec.route.as_ref().map(|route| route.candidate_endpoint.as_str());
        findings.check_option_eq("bound-endpoint", &endpoint, &report.bound_endpoint.as_deref());
        findings.check_option_eq("projected-write-lease", &self.lease, &report.lease);
    }

    fn check_signatures(&self, report: &HealthReport, findings: &mut Findings) {
        let (spec, certificate, anchor) = (self.expected, self.activation, self.anchor);
        // Apart from its expiry, the anchor must equal one created for this service and key.
        let canonical =
            TrustAnchor::for_service(spec.target.clone(), spec.runtime.clone(), anchor.public_key, anchor.bound_at);
        if *anchor != (TrustAnchor { expires_at: anchor.expires_at, ..canonical }) {
            findings.add("trust-anchor", format!("one for the presence of {}", spec.target), &anchor.id);
        }
        if anchor.expires_at.is_some_and(|expiry| expiry <= self.now) {
            findings.add("trust-anchor", "one that holds", "one that expired");
        }
        findings.check_eq("signer-identity", &spec.signer, &IdentityId::of(Role::Service, &anchor.public_key));
        findings.check_eq("signer-identity", &spec.signer, &report.signer);
        findings.check_eq("activation-signer", &certificate.signer, &report.activation_signer);
        if !report.is_signed_by_service(&anchor.public_key) {
            findings.add("signature", "the service's", "another");
        }
        if !report.is_signed_by_instance(&certificate.public_key) {
            findings.add("activation-signature", "that of this start", "another");
        }
    }

    fn check_freshness(&self, report: &HealthReport, findings: &mut Findings) {
        let millis = |limit: Duration| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let (observed_at, max_age_ms, max_skew_ms) =
            (report.observed_at, millis(self.limits.age), millis(self.limits.skew));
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
        if report.sequence <= self.after_sequence {
            findings.add("sequence", format!("more than {}", self.after_sequence), report.sequence);
        }
        let Some(challenge) = self.challenge else { return };
        if observed_at < challenge.sent_at {
            findings.add("observed-at", "after the question", format!("{} ms before", challenge.sent_at - observed_at));
        }
        findings.check_eq("challenge", &challenge.nonce.as_str(), &echoed_nonce(report, &challenge.nonce));
    }

    /// Checks that the process offers every interface (capability) in its spec, with at least the required capacity.
    fn check_capabilities(&self, report: &HealthReport, findings: &mut Findings) {
        let same_interface = |one: &Capability, other: &Capability| {
            (&one.capability, &one.schema, &one.compatibility)
                == (&other.capability, &other.schema, &other.compatibility)
        };
        for (index, required) in self.expected.capabilities.iter().enumerate() {
            let Some(offered) = report.capabilities.iter().find(|offered| same_interface(required, offered)) else {
                let code = format!("expected-capability-{index:03}-missing");
                findings.0.push(FailedCheck { code, expected: Some(required.capability.to_string()), observed: None });
                continue;
            };
            if offered.capacity < required.capacity {
                findings.add(&format!("expected-capability-{index:03}-capacity"), required.capacity, offered.capacity);
            }
        }
    }
}

/// Returns the first word of the report's detail, without the prefix that a CultLib service adds to `nonce`.
fn echoed_nonce<'a>(report: &'a HealthReport, nonce: &str) -> &'a str {
    let word = report.detail.split(' ').next().unwrap_or_default();
    match word.split_once(':') {
        Some(("route-observation", rest)) if rest == nonce => rest,
        Some(("idunn-warming", rest)) if rest == nonce && report.state == Health::Warming => rest,
        _ => word,
    }
}

#[derive(Default)]
struct Findings(Vec<FailedCheck>);

impl Findings {
    fn add(&mut self, code: &str, expected: impl ToString, observed: impl ToString) {
        let (expected, observed) = (Some(expected.to_string()), Some(observed.to_string()));
        self.0.push(FailedCheck { code: code.to_owned(), expected, observed });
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
            self.0.push(FailedCheck { code: code.to_owned(), expected, observed });
        }
    }
}

//! Tests of verifying a service's signed health report.
//!
//! A report is signed twice: with the service's long-lived key, whose public half is the trust anchor, and with a
//! per-process key, for which Idunn, the deployment daemon, issues a certificate. The sample report has sequence number
//! 1 and was made at `BASE_TIME_MILLIS + 1000`.
//!
//! Failed checks are identified by fixed codes. In them, `activation` refers to the certificate and its key,
//! `expected-projection` to the process spec, and `projected-write-lease` to the exclusive right to write data.

use crate::samples::{
    BASE_TIME_MILLIS, NONCE, anchor, certificate, idunn_key, instance_key, issue_certificate, name, report,
    service_key, spec, unsigned_report,
};
use idunn_runtime::{
    Challenge, Digest, HealthReport, InstanceCertificate, Limits, ProcessSpec, ReportVerifier, Role, SigningKey,
    TrustAnchor,
};
use std::time::Duration;

const NO_FAILURES: [&str; 0] = [];

/// The verifier's expectations. The defaults accept the sample health report.
struct Expectations {
    spec: ProcessSpec,
    certificate: InstanceCertificate,
    anchor: TrustAnchor,
    challenge: Challenge,
    lease: Option<Digest>,
    /// The last sequence number seen. The report's must be greater.
    after_sequence: u64,
    now: u64,
}

impl Default for Expectations {
    fn default() -> Self {
        Self {
            spec: spec(),
            certificate: certificate(),
            anchor: anchor(),
            challenge: Challenge { nonce: NONCE.to_owned(), sent_at: BASE_TIME_MILLIS + 900 },
            lease: None,
            after_sequence: 0,
            now: BASE_TIME_MILLIS + 1500,
        }
    }
}

impl Expectations {
    fn failed_checks(&self, report: &HealthReport) -> Vec<String> {
        let verifier = ReportVerifier {
            expected: &self.spec,
            activation: &self.certificate,
            anchor: &self.anchor,
            lease: self.lease,
            challenge: Some(&self.challenge),
            after_sequence: self.after_sequence,
            now: self.now,
            limits: Limits { age: Duration::from_secs(30), skew: Duration::from_secs(2) },
        };
        verifier.failed_checks(report).into_iter().map(|failed_check| failed_check.code).collect()
    }
}

#[test]
fn valid_report_is_accepted() {
    assert_eq!(Expectations::default().failed_checks(&report()), NO_FAILURES);
}

#[test]
fn nonce_may_have_a_cultlib_prefix() {
    use idunn_runtime::Health::{Active, Warming};
    for (prefix, state, is_valid) in [
        ("route-observation:", Warming, true),
        ("route-observation:", Active, true),
        ("idunn-warming:", Warming, true),
        ("idunn-warming:", Active, false),
        ("route-observation:other", Active, false),
    ] {
        let report = HealthReport { detail: format!("{prefix}{NONCE}"), state, ..unsigned_report() };
        let failed = Expectations::default().failed_checks(&report.signed(&service_key(), &instance_key()));
        assert_eq!(failed.is_empty(), is_valid, "{prefix} {state:?}: {failed:?}");
    }
}

/// Changes one field at a time. Each change is paired with the code of the check that must fail.
#[test]
fn every_field_is_checked() {
    type Mutation = fn(&mut HealthReport);
    let mutations: [(&str, Mutation); 17] = [
        ("target", |report| report.target = name("other")),
        ("expected-projection", |report| report.expected = Digest::of("other")),
        ("plan-id", |report| report.plan = Digest::of("other")),
        ("incarnation-id", |report| report.incarnation = Digest::of("other")),
        ("release-id", |report| report.release = Digest::of("other")),
        ("activation", |report| report.activation = Digest::of("other")),
        ("state-generation", |report| report.state_generation = None),
        ("state-contract", |report| report.state_contract = Some(Digest::of("other"))),
        ("runtime-id", |report| report.runtime = name("other")),
        ("instance-id", |report| report.instance = Digest::of("other")),
        ("health-contract", |report| report.health_contract = name("other")),
        ("bound-endpoint", |report| report.bound_endpoint = None),
        ("projected-write-lease", |report| report.lease = Some(Digest::of("stolen"))),
        ("signer-identity", |report| report.signer = idunn_key().id()),
        ("activation-signer", |report| report.activation_signer = idunn_key().id()),
        ("expected-capability-000-missing", |report| report.capabilities.clear()),
        ("challenge", |report| report.detail = "another:nonce".to_owned()),
    ];
    for (code, mutate) in mutations {
        let mut signed = unsigned_report();
        mutate(&mut signed);
        assert_eq!(Expectations::default().failed_checks(&signed.signed(&service_key(), &instance_key())), [code]);
        let mut forged = report();
        mutate(&mut forged);
        assert_eq!(
            Expectations::default().failed_checks(&forged),
            failed_checks_of_forgery(code),
            "a change after signing should also invalidate both signatures"
        );
    }
}

/// Returns the expected codes in check order: identity, then signatures, then the challenge and capabilities.
fn failed_checks_of_forgery(code: &str) -> Vec<&str> {
    let signature_checks = ["signature", "activation-signature"];
    if code.starts_with("expected-capability") || code == "challenge" {
        [&signature_checks[..], &[code]].concat()
    } else {
        [&[code], &signature_checks[..]].concat()
    }
}

#[test]
fn both_keys_must_have_signed() {
    let unknown_key = |role| SigningKey::from_seed(role, &[9; 32]);
    let wrong_service_key = unsigned_report().signed(&unknown_key(Role::Service), &instance_key());
    assert_eq!(Expectations::default().failed_checks(&wrong_service_key), ["signature"]);
    let wrong_instance_key = unsigned_report().signed(&service_key(), &unknown_key(Role::Instance));
    assert_eq!(Expectations::default().failed_checks(&wrong_instance_key), ["activation-signature"]);
    // A signature made with the same seed in another role is invalid.
    let wrong_role = unsigned_report().signed(&SigningKey::from_seed(Role::Odin, &[1; 32]), &instance_key());
    assert_eq!(Expectations::default().failed_checks(&wrong_role), ["signature"]);
    assert_eq!(Expectations::default().failed_checks(&unsigned_report()), ["signature", "activation-signature"]);
}

#[test]
fn an_old_health_report_cannot_be_replayed_after_a_restart() {
    let restarted = Expectations { certificate: issue_certificate(&spec(), "second"), ..Expectations::default() };
    assert_eq!(restarted.failed_checks(&report()), ["activation", "instance-id"]);
}

#[test]
fn replayed_and_stale_reports_are_rejected() {
    let failed_checks = |expectations: Expectations| expectations.failed_checks(&report());
    assert_eq!(failed_checks(Expectations { after_sequence: 1, ..Expectations::default() }), ["sequence"]);
    // A report may be at most 30 s old and 2 s ahead, and must not predate the challenge.
    assert_eq!(failed_checks(Expectations { now: BASE_TIME_MILLIS + 31_000, ..Expectations::default() }), NO_FAILURES);
    assert_eq!(
        failed_checks(Expectations { now: BASE_TIME_MILLIS + 31_001, ..Expectations::default() }),
        ["observed-at"]
    );
    assert_eq!(
        failed_checks(Expectations { now: BASE_TIME_MILLIS - 1001, ..Expectations::default() }),
        ["observed-at"]
    );
    let later = Challenge { nonce: NONCE.to_owned(), sent_at: BASE_TIME_MILLIS + 1001 };
    assert_eq!(failed_checks(Expectations { challenge: later, ..Expectations::default() }), ["observed-at"]);
    let (one, other) =
        (Challenge::new("route", BASE_TIME_MILLIS).unwrap(), Challenge::new("route", BASE_TIME_MILLIS).unwrap());
    assert_ne!(one.nonce, other.nonce);
    assert_eq!(failed_checks(Expectations { challenge: one, ..Expectations::default() }), ["challenge"]);
}

#[test]
fn a_lease_must_be_exactly_the_one_that_was_granted() {
    let mut with_lease = unsigned_report();
    with_lease.lease = Some(Digest::of("lease"));
    let with_lease = with_lease.signed(&service_key(), &instance_key());
    assert_eq!(
        Expectations { lease: Some(Digest::of("lease")), ..Expectations::default() }.failed_checks(&with_lease),
        NO_FAILURES
    );
    assert_eq!(
        Expectations { lease: Some(Digest::of("next")), ..Expectations::default() }.failed_checks(&with_lease),
        ["projected-write-lease"]
    );
    assert_eq!(
        Expectations { lease: Some(Digest::of("lease")), ..Expectations::default() }.failed_checks(&report()),
        ["projected-write-lease"]
    );
}

#[test]
fn expired_or_foreign_trust_anchor_is_rejected() {
    let expired = TrustAnchor { expires_at: Some(BASE_TIME_MILLIS + 1500), ..anchor() };
    assert_eq!(Expectations { anchor: expired, ..Expectations::default() }.failed_checks(&report()), ["trust-anchor"]);
    let foreign = TrustAnchor { service: name("other"), ..anchor() };
    assert_eq!(Expectations { anchor: foreign, ..Expectations::default() }.failed_checks(&report()), ["trust-anchor"]);
}

#[test]
fn certificate_must_be_signed_by_idunn() {
    let certificate = certificate();
    assert!(certificate.is_issued_by(&idunn_key().public_key()));
    assert!(!certificate.is_issued_by(&service_key().public_key()));
    let tampered = InstanceCertificate { instance: Digest::of("other"), ..certificate };
    assert!(!tampered.is_issued_by(&idunn_key().public_key()));
}

//! Tests of verifying a presence, the signed statement of a service's identity and health.
//!
//! A presence is signed twice: with the service's long-lived key, which the *trust anchor* names, and with a
//! per-process key, which the *activation* names. Idunn, the deployment daemon, issues an activation each time it
//! starts a process. The sample presence has sequence number 1 and was made at `BASE_TIME_MILLIS + 1000`.

use crate::samples::{
    BASE_TIME_MILLIS, NONCE, activate, activation, activation_key, anchor, expected, idunn_key, name, presence,
    service_key, unsigned_presence,
};
use idunn_runtime::{
    Activation, Challenge, Digest, Evidence, Expected, Limits, Presence, Role, SigningKey, TrustAnchor,
};
use std::time::Duration;

/// The verifier's expectations. The defaults accept the sample presence.
struct Case {
    expected: Expected,
    activation: Activation,
    anchor: TrustAnchor,
    challenge: Challenge,
    lease: Option<Digest>,
    after_sequence: u64,
    now: u64,
}

impl Default for Case {
    fn default() -> Self {
        Self {
            expected: expected(),
            activation: activation(),
            anchor: anchor(),
            challenge: Challenge { nonce: NONCE.to_owned(), asked_at: BASE_TIME_MILLIS + 900 },
            lease: None,
            after_sequence: 0,
            now: BASE_TIME_MILLIS + 1500,
        }
    }
}

impl Case {
    fn failed_checks(&self, presence: &Presence) -> Vec<String> {
        let evidence = Evidence {
            expected: &self.expected,
            activation: &self.activation,
            anchor: &self.anchor,
            lease: self.lease,
            challenge: Some(&self.challenge),
            after_sequence: self.after_sequence,
            now: self.now,
            limits: Limits { age: Duration::from_secs(30), skew: Duration::from_secs(2) },
        };
        evidence.failed_checks(presence).into_iter().map(|disagreement| disagreement.code).collect()
    }
}

#[test]
fn valid_presence_is_accepted() {
    assert_eq!(Case::default().failed_checks(&presence()), [""; 0]);
}

#[test]
fn every_field_is_checked() {
    type Mutation = fn(&mut Presence);
    let mutations: [(&str, Mutation); 17] = [
        ("target", |presence| presence.target = name("other")),
        ("expected-projection", |presence| presence.expected = Digest::of("other")),
        ("plan-id", |presence| presence.plan = Digest::of("other")),
        ("incarnation-id", |presence| presence.incarnation = Digest::of("other")),
        ("release-id", |presence| presence.release = Digest::of("other")),
        ("activation", |presence| presence.activation = Digest::of("other")),
        ("state-generation", |presence| presence.state_generation = None),
        ("state-contract", |presence| presence.state_contract = Some(Digest::of("other"))),
        ("runtime-id", |presence| presence.runtime = name("other")),
        ("instance-id", |presence| presence.instance = Digest::of("other")),
        ("health-contract", |presence| presence.health_contract = name("other")),
        ("bound-endpoint", |presence| presence.bound_endpoint = None),
        ("projected-write-lease", |presence| presence.lease = Some(Digest::of("stolen"))),
        ("signer-identity", |presence| presence.signer = idunn_key().id()),
        ("activation-signer", |presence| presence.activation_signer = idunn_key().id()),
        ("expected-capability-000-missing", |presence| presence.capabilities.clear()),
        ("challenge", |presence| presence.detail = "another:question".to_owned()),
    ];
    for (code, mutate) in mutations {
        let mut signed = unsigned_presence();
        mutate(&mut signed);
        assert_eq!(Case::default().failed_checks(&signed.signed(&service_key(), &activation_key())), [code]);
        let mut forged = presence();
        mutate(&mut forged);
        assert_eq!(
            Case::default().failed_checks(&forged),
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
    let wrong_service_key = unsigned_presence().signed(&unknown_key(Role::Service), &activation_key());
    assert_eq!(Case::default().failed_checks(&wrong_service_key), ["signature"]);
    let wrong_activation_key = unsigned_presence().signed(&service_key(), &unknown_key(Role::Activation));
    assert_eq!(Case::default().failed_checks(&wrong_activation_key), ["activation-signature"]);
    // A signature made with the same seed in another role is invalid.
    let wrong_role = unsigned_presence().signed(&SigningKey::from_seed(Role::Odin, &[1; 32]), &activation_key());
    assert_eq!(Case::default().failed_checks(&wrong_role), ["signature"]);
    assert_eq!(Case::default().failed_checks(&unsigned_presence()), ["signature", "activation-signature"]);
}

#[test]
fn a_prior_runtime_instance_cannot_replay_its_presence_after_a_restart() {
    let restarted = Case { activation: activate(&expected(), "second"), ..Case::default() };
    assert_eq!(restarted.failed_checks(&presence()), ["activation", "instance-id"]);
}

#[test]
fn replayed_and_stale_presences_are_rejected() {
    let failed_checks = |case: Case| case.failed_checks(&presence());
    assert_eq!(failed_checks(Case { after_sequence: 1, ..Case::default() }), ["sequence"]);
    assert_eq!(failed_checks(Case { now: BASE_TIME_MILLIS + 31_000, ..Case::default() }), [""; 0]);
    assert_eq!(failed_checks(Case { now: BASE_TIME_MILLIS + 31_001, ..Case::default() }), ["observed-at"]);
    assert_eq!(failed_checks(Case { now: BASE_TIME_MILLIS - 1001, ..Case::default() }), ["observed-at"]);
    let later = Challenge { nonce: NONCE.to_owned(), asked_at: BASE_TIME_MILLIS + 1001 };
    assert_eq!(failed_checks(Case { challenge: later, ..Case::default() }), ["observed-at"]);
    let (one, other) =
        (Challenge::new("route", BASE_TIME_MILLIS).unwrap(), Challenge::new("route", BASE_TIME_MILLIS).unwrap());
    assert_ne!(one.nonce, other.nonce);
    assert_eq!(failed_checks(Case { challenge: one, ..Case::default() }), ["challenge"]);
}

#[test]
fn a_lease_must_be_exactly_the_one_that_was_granted() {
    let mut with_lease = unsigned_presence();
    with_lease.lease = Some(Digest::of("lease"));
    let with_lease = with_lease.signed(&service_key(), &activation_key());
    assert_eq!(Case { lease: Some(Digest::of("lease")), ..Case::default() }.failed_checks(&with_lease), [""; 0]);
    assert_eq!(
        Case { lease: Some(Digest::of("next")), ..Case::default() }.failed_checks(&with_lease),
        ["projected-write-lease"]
    );
    assert_eq!(
        Case { lease: Some(Digest::of("lease")), ..Case::default() }.failed_checks(&presence()),
        ["projected-write-lease"]
    );
}

#[test]
fn expired_or_foreign_trust_anchor_is_rejected() {
    let expired = TrustAnchor { expires_at: Some(BASE_TIME_MILLIS + 1500), ..anchor() };
    assert_eq!(Case { anchor: expired, ..Case::default() }.failed_checks(&presence()), ["trust-anchor"]);
    let foreign = TrustAnchor { service: name("other"), ..anchor() };
    assert_eq!(Case { anchor: foreign, ..Case::default() }.failed_checks(&presence()), ["trust-anchor"]);
}

#[test]
fn activation_must_be_signed_by_idunn() {
    let activation = activation();
    assert!(activation.is_issued_by(&idunn_key().public_key()));
    assert!(!activation.is_issued_by(&service_key().public_key()));
    let tampered = Activation { instance: Digest::of("other"), ..activation };
    assert!(!tampered.is_issued_by(&idunn_key().public_key()));
}

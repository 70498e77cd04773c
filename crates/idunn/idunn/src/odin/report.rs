//! The signed readiness report that Odin, the discovery service, returns for one target. It consists of a line with the
//! signature, followed by JSON.
//!
//! The daemon requests it while it deploys a service (target), to learn whether the new process (the candidate) is
//! ready. The JSON has one entry for each of the service's registered processes. Odin signs with the instance key that
//! the daemon issued when it started Odin.

use super::InstanceStatus;
use crate::util::http::Result;
use crate::util::text::sanitize;
use base64::prelude::{BASE64_STANDARD, Engine};
use idunn_promotion::Verdict;
use idunn_runtime::{Digest, FailedCheck, PublicKey, Role, SigningKey};
use serde::Deserialize;

const SIGNATURE_PURPOSE: &str = "odin.report.v1";

/// The fields of the report that the daemon uses.
#[derive(Deserialize)]
pub(crate) struct Report {
    #[serde(rename = "incarnations")]
    instances: Vec<Entry>,
    /// The request's path, the response and Odin's certificate, with which the report can be verified again.
    #[serde(skip)]
    pub(crate) documents: Vec<(&'static str, Vec<u8>)>,
}

#[derive(Deserialize)]
struct Entry {
    instance: Option<Digest>,
    /// Whether the process has proved its identity.
    #[serde(rename = "present")]
    is_verified: bool,
    ready: bool,
    #[serde(rename = "disagreements")]
    failed_checks: Vec<FailedCheck>,
}

/// Signs the response to the request for `path`, which contains the daemon's nonce.
pub(super) fn sign(statuses: &[InstanceStatus], path: &str, key: &SigningKey) -> String {
    let json = super::catalogue(statuses, true);
    let signature = key.sign(SIGNATURE_PURPOSE, format!("{path}\n{json}").as_bytes());
    format!("{}\n{json}", BASE64_STANDARD.encode(signature))
}

impl Report {
    /// Parses a response after checking that the deployed ("admitted") Odin process signed it for this `path`.
    pub(super) fn verify(body: &str, path: &str, key: &PublicKey) -> Result<Self> {
        let (signature, json) = body.split_once('\n').unwrap_or_default();
        let signature = BASE64_STANDARD.decode(signature).unwrap_or_default();
        if !key.verifies(Role::Instance, SIGNATURE_PURPOSE, format!("{path}\n{json}").as_bytes(), &signature) {
            return Err("the response lacks the admitted instance's signature; the target must run `idunn odin`".into());
        }
        Ok(serde_json::from_str(json)?)
    }

    /// Judges one process: `Disputed` if it is unlisted, unverified or lacks a dependency; otherwise `Ready`, or
    /// `Present` if it is running but not ready yet.
    pub(crate) fn verdict(&self, instance: &Digest) -> Verdict {
        let Some(entry) = self.instances.iter().find(|entry| entry.instance.as_ref() == Some(instance)) else {
            // The projection is the daemon's published list of processes.
            return Verdict::Disputed("Odin does not see the candidate in the projection".to_owned());
        };
        let reasons: Vec<String> =
            entry.failed_checks.iter().map(|failed_check| sanitize(&failed_check.to_string())).collect();
        let reason = format!("Odin reports {}", reasons.join("; "));
        if !entry.is_verified
            || entry.failed_checks.iter().any(|failed_check| failed_check.code.starts_with("dependency-"))
        {
            Verdict::Disputed(reason)
        } else if entry.ready {
            Verdict::Ready
        } else {
            Verdict::Present(reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_bound_to_its_request_content_and_key() {
        let [key, other_key] = [1, 2].map(|seed| SigningKey::from_seed(Role::Instance, &[seed; 32]));
        let body = sign(&[], "/report/app/1", &key);
        let report = Report::verify(&body, "/report/app/1", &key.public_key()).unwrap();
        assert!(matches!(report.verdict(&Digest::of("unknown")), Verdict::Disputed(_)));
        let is_rejected = |result: Result<Report>| result.is_err_and(|error| error.to_string().contains("signature"));
        assert!(is_rejected(Report::verify(&body, "/report/app/2", &key.public_key())));
        assert!(is_rejected(Report::verify(&body, "/report/app/1", &other_key.public_key())));
        assert!(is_rejected(Report::verify(&(body + " "), "/report/app/1", &key.public_key())));
    }
}

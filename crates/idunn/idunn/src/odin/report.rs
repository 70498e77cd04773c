//! The signed readiness report that Odin, the discovery service, returns for one target. It consists of a line with the
//! signature, followed by JSON.
//!
//! The daemon requests it while it deploys a service (target), to learn whether the new process (the candidate) is
//! ready. The JSON, also called the catalogue, has one entry (incarnation) for each process in the projection, the
//! daemon's list of expected processes. Odin signs with the activation key that the daemon issued when it started Odin.

use super::Correlation;
use crate::store::brakes::sanitize;
use crate::util::http::Result;
use base64::prelude::{BASE64_STANDARD, Engine};
use idunn_promotion::Verdict;
use idunn_runtime::{Digest, Disagreement, PublicKey, Role, SigningKey};
use serde::Deserialize;

const SIGNATURE_PURPOSE: &str = "odin.report.v1";

/// The fields of the catalogue that the daemon uses.
#[derive(Deserialize)]
pub(crate) struct Report {
    incarnations: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    instance: Option<Digest>,
    present: bool,
    ready: bool,
    disagreements: Vec<Disagreement>,
}

/// Signs the response to the request for `path`, which contains the daemon's nonce.
pub(super) fn sign(correlations: &[Correlation], path: &str, key: &SigningKey) -> String {
    let json = super::catalogue(correlations, true);
    let signature = key.sign(SIGNATURE_PURPOSE, format!("{path}\n{json}").as_bytes());
    format!("{}\n{json}", BASE64_STANDARD.encode(signature))
}

impl Report {
    pub(super) fn verify(body: &str, path: &str, key: &PublicKey) -> Result<Self> {
        let (signature, json) = body.split_once('\n').unwrap_or_default();
        let signature = BASE64_STANDARD.decode(signature).unwrap_or_default();
        if !key.verifies(Role::Activation, SIGNATURE_PURPOSE, format!("{path}\n{json}").as_bytes(), &signature) {
            return Err("the response lacks the admitted instance's signature; the target must run `idunn odin`".into());
        }
        Ok(serde_json::from_str(json)?)
    }

    /// Judges one process: `Disputed` if it is unlisted, has not proved its identity (`present`) or lacks a dependency;
    /// otherwise `Ready`, or `Present` if it is not ready yet. `disagreements` are the checks that failed.
    pub(crate) fn verdict(&self, instance: &Digest) -> Verdict {
        let Some(entry) = self.incarnations.iter().find(|entry| entry.instance.as_ref() == Some(instance)) else {
            return Verdict::Disputed("Odin does not see the candidate in the projection".to_owned());
        };
        let reasons: Vec<String> =
            entry.disagreements.iter().map(|disagreement| sanitize(&disagreement.to_string())).collect();
        let reason = format!("Odin reports {}", reasons.join("; "));
        if !entry.present || entry.disagreements.iter().any(|disagreement| disagreement.code.starts_with("dependency-"))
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
        let [key, other_key] = [1, 2].map(|seed| SigningKey::from_seed(Role::Activation, &[seed; 32]));
        let body = sign(&[], "/report/app/1", &key);
        let report = Report::verify(&body, "/report/app/1", &key.public_key()).unwrap();
        assert!(matches!(report.verdict(&Digest::of("unknown")), Verdict::Disputed(_)));
        let is_rejected = |result: Result<Report>| result.is_err_and(|error| error.to_string().contains("signature"));
        assert!(is_rejected(Report::verify(&body, "/report/app/2", &key.public_key())));
        assert!(is_rejected(Report::verify(&body, "/report/app/1", &other_key.public_key())));
        assert!(is_rejected(Report::verify(&(body + " "), "/report/app/1", &key.public_key())));
    }
}

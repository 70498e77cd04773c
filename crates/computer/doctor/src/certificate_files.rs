//! Checks the names and the validity of the certificates that the operator supplies as files.

use super::Finding;
use super::dns::wildcard_sample;
use anyhow::{Context, Result};
use gateway::TlsFiles;
use jiff::Timestamp;
use std::ops::Range;
use std::time::{Duration, SystemTime};

const CHECK: &str = "certificate-files";
/// The remaining validity below which a renewal is overdue. For a short-lived certificate, a quarter of its life applies.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);

/// A certificate that the operator supplies.
pub struct File<'a> {
    /// The flag that names the certificate.
    pub flag: &'static str,
    /// The paths of the certificate and its key.
    pub files: &'a TlsFiles,
    /// The name that the certificate must cover. `*.` marks a wildcard.
    pub name: Option<String>,
}

impl File<'_> {
    /// Returns the period of validity, and whether the certificate covers the name.
    fn read(&self) -> Result<(Range<SystemTime>, bool)> {
        let pem = std::fs::read(&self.files.certificate)?;
        let validity = acme::Validity::of(&pem)?;
        let chain = transport::tls::certificates(&pem)?;
        let leaf = chain.first().context("it has no certificate")?;
        let covers = |name: &String| {
            let host = name.strip_prefix("*.").map_or_else(|| name.clone(), wildcard_sample);
            transport::key_pair::covers(leaf, &host)
        };
        Ok((validity.not_before..validity.not_after, self.name.as_ref().is_none_or(covers)))
    }

    fn check(&self, now: SystemTime) -> Finding {
        let subject = format!("the certificate {} ({})", self.files.certificate.display(), self.flag);
        match (self.read(), &self.name) {
            (Ok((_, false)), Some(name)) => {
                let fix = format!("pass a certificate for {name}, or leave out {} and use --acme", self.flag);
                Finding::error(CHECK, format!("{subject} is not valid for {name}"), fix)
            }
            (Ok((validity, _)), _) => judge_validity(&subject, &validity, now),
            (Err(error), _) => {
                let fix = "supply a PEM file that the server's account can read, with the server's certificate first";
                Finding::error(CHECK, format!("cannot read {subject}: {error:#}"), fix)
            }
        }
    }
}

/// Returns a finding for each certificate. This function blocks.
pub fn check(files: &[File<'_>]) -> Vec<Finding> {
    files.iter().map(|file| file.check(SystemTime::now())).collect()
}

/// Returns the earliest expiry of the readable files.
pub fn earliest_expiry(files: &[File<'_>]) -> Option<SystemTime> {
    files.iter().filter_map(|file| Some(file.read().ok()?.0.end)).min()
}

fn judge_validity(subject: &str, validity: &Range<SystemTime>, now: SystemTime) -> Finding {
    const RENEW: &str =
        "renew the certificate, and check why its renewal did not run. The server reloads it within a minute";
    let format =
        |time: SystemTime| Timestamp::try_from(time).unwrap_or(Timestamp::MAX).strftime("%F %R UTC").to_string();
    if now < validity.start {
        let message = format!("{subject} is not valid before {}", format(validity.start));
        return Finding::error(CHECK, message, "correct this host's clock");
    }
    let lifetime = validity.end.duration_since(validity.start).unwrap_or_default();
    match validity.end.duration_since(now) {
        Err(_) => Finding::error(CHECK, format!("{subject} expired at {}", format(validity.end)), RENEW),
        Ok(remaining) if remaining < EXPIRY_WARNING.min(lifetime / 4) => {
            Finding::warning(CHECK, format!("{subject} expires at {}", format(validity.end)), RENEW)
        }
        Ok(_) => Finding::ok(CHECK, format!("{subject} is valid until {}", format(validity.end))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Severity;

    #[test]
    fn a_certificate_is_reported_before_it_expires() {
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(number * 24 * 3600);
        for (last_day, today, expected) in [
            (100, 9, Severity::Error),
            (100, 85, Severity::Ok),
            (100, 87, Severity::Warning),
            (100, 101, Severity::Error),
            (16, 14, Severity::Ok),
            (16, 15, Severity::Warning),
        ] {
            let finding = judge_validity("it", &(day(10)..day(last_day)), day(today));
            assert_eq!(finding.severity, expected, "{finding:?}");
        }
    }
}

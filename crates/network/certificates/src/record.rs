//! The stored state of one subject, and the back-off that follows from it.

use crate::allowance::{Deferral, Limit, check_window};
use crate::{DAY, HOUR, MINUTE, UnixTime, WEEK};
use runtime::BackoffOptions;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The maximum number of certificates for one subject in a week.
const MAX_DUPLICATES: usize = 5;
/// The minutes to wait after the first, second and later failed validations. Any five delays in a row exceed an hour,
/// so at most five validations fail in one hour.
const VALIDATION_DELAY_MINUTES: [u64; 6] = [1, 4, 10, 15, 31, 60];
/// After about three days of failed validations, one is tried each day. Let's Encrypt pauses a name that keeps failing
/// more often.
const MAX_HOURLY_VALIDATIONS: usize = 72;
/// The delays after other failures.
const BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_secs(5), max: Duration::from_secs(HOUR), factor: 2.0, jitter: 0.0 };
const MAX_MESSAGE_CHARS: usize = 1000;

/// The party or the step that made an order fail.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Cause {
    /// The CA is unreachable, or refused the order.
    Authority,
    /// The CA could not verify the response to an HTTP-01 challenge.
    HttpValidation,
    /// The CA could not verify the response to a DNS-01 challenge.
    DnsValidation,
    /// The DNS server or the hook failed.
    DnsProvider,
    /// The CA asked the server to wait.
    RateLimit,
    /// The order would have exceeded the allowance, and was not placed.
    Allowance,
    /// The vault failed.
    Vault,
}

/// The failure of a subject's last order.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// The kind of the failure.
    pub cause: Cause,
    /// The error, with its sources.
    pub message: String,
    /// The earliest time of the next order, in Unix seconds.
    pub retry_at: u64,
}

/// A certificate and its key.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoredCertificate {
    /// The chain, followed by the key.
    pub(crate) pem: String,
    pub(crate) not_before: UnixTime,
    pub(crate) renew_at: UnixTime,
    pub(crate) not_after: UnixTime,
}

impl StoredCertificate {
    fn lifetime(&self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) certificate: Option<StoredCertificate>,
    pub(crate) failure: Option<Failure>,
    /// The times of the last [`MAX_DUPLICATES`] certificates.
    issued_at: Vec<UnixTime>,
    /// The failed validations since the last certificate.
    failed_validations: usize,
    /// The other failures since the last certificate.
    other_failures: u32,
}

impl Record {
    /// Returns the failure whose back-off has not ended.
    pub(crate) fn active_failure(&self, now: UnixTime) -> Option<&Failure> {
        self.failure.as_ref().filter(|failure| failure.retry_at > now)
    }

    /// Applies the limit on certificates for the same subject. A CA whose certificates last less than a week must allow
    /// more of them, so the window is at most one lifetime.
    pub(crate) fn check_duplicates(&self, now: UnixTime) -> Result<(), Deferral> {
        let lifetime = self.certificate.as_ref().map(StoredCertificate::lifetime);
        let window = lifetime.unwrap_or(WEEK).min(WEEK);
        check_window(self.issued_at.iter().copied(), MAX_DUPLICATES, window, now, Limit::Duplicates)
    }

    /// Counts a certificate that the CA has issued, or may have.
    pub(crate) fn count_issuance(&mut self, now: UnixTime) {
        self.issued_at.insert(0, now);
        self.issued_at.truncate(MAX_DUPLICATES);
    }

    pub(crate) fn succeed(&mut self, certificate: StoredCertificate, now: UnixTime) {
        self.count_issuance(now);
        *self = Self { certificate: Some(certificate), issued_at: self.issued_at.clone(), ..Self::default() };
    }

    /// Records a failure, and keeps the certificate. `retry_after` is the delay that the CA has requested.
    pub(crate) fn fail(&mut self, cause: Cause, message: &str, retry_after: Option<Duration>, now: UnixTime) {
        let delay = if matches!(cause, Cause::HttpValidation | Cause::DnsValidation) {
            let step = self.failed_validations.min(VALIDATION_DELAY_MINUTES.len() - 1);
            self.failed_validations += 1;
            if self.failed_validations > MAX_HOURLY_VALIDATIONS { DAY } else { VALIDATION_DELAY_MINUTES[step] * MINUTE }
        } else {
            self.other_failures = self.other_failures.saturating_add(1);
            BACKOFF.delay(self.other_failures - 1, 0.0).as_secs()
        };
        let requested = match (cause, retry_after) {
            (_, Some(requested)) => requested.as_secs().min(WEEK),
            (Cause::RateLimit, None) => HOUR,
            _ => 0,
        };
        let message = message.chars().take(MAX_MESSAGE_CHARS).collect();
        self.failure = Some(Failure { cause, message, retry_at: now + delay.max(requested) });
    }

    /// Whether the record has neither a recent certificate nor a failure that must still delay orders. An expired
    /// certificate stays for another lifetime, so that the next order of a rarely visited name counts as a renewal.
    pub(crate) fn is_obsolete(&self, now: UnixTime) -> bool {
        self.certificate.as_ref().is_none_or(|stored| stored.not_after + stored.lifetime() <= now)
            && self.failure.as_ref().is_none_or(|failure| failure.retry_at + DAY <= now)
            && self.check_duplicates(now).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(not_before: UnixTime, lifetime: u64) -> StoredCertificate {
        let (renew_at, not_after) = (not_before + lifetime * 2 / 3, not_before + lifetime);
        StoredCertificate { pem: String::new(), not_before, renew_at, not_after }
    }

    fn fail(record: &mut Record, cause: Cause, retry_after: Option<u64>, now: UnixTime) -> UnixTime {
        record.fail(cause, "failed", retry_after.map(Duration::from_secs), now);
        record.active_failure(now).unwrap().retry_at
    }

    #[test]
    fn at_most_five_validations_fail_in_an_hour_and_later_one_a_day() {
        let (mut record, mut times) = (Record::default(), vec![0]);
        for attempt in 0..80 {
            times.push(fail(&mut record, Cause::HttpValidation, None, times[attempt]));
        }
        assert!(times.windows(6).all(|six| six[5] - six[0] > HOUR), "{times:?}");
        assert_eq!((times[1], times[30] - times[29], times[80] - times[79]), (MINUTE, HOUR, DAY));
    }

    #[test]
    fn other_failures_back_off_until_a_success() {
        let record = &mut Record::default();
        let delays: Vec<_> = (0..100).map(|_| fail(record, Cause::Authority, None, 0)).collect();
        assert_eq!((&delays[..3], delays[99]), (&[5, 10, 20][..], HOUR));
        record.succeed(certificate(0, WEEK), 0);
        assert!(record.failure.is_none());
        assert_eq!(fail(record, Cause::Authority, None, 0), 5);
        assert!(record.certificate.is_some());
    }

    #[test]
    fn honours_the_delay_that_the_authority_requests() {
        for (requested, expected) in [(Some(DAY), DAY), (Some(0), 5), (Some(u64::MAX), WEEK), (None, HOUR)] {
            assert_eq!(fail(&mut Record::default(), Cause::RateLimit, requested, 0), expected);
        }
    }

    #[test]
    fn limits_duplicates_but_not_the_renewals_of_short_certificates() {
        let mut record = Record::default();
        for now in 0..5 {
            record.check_duplicates(now).unwrap();
            record.succeed(certificate(now, 90 * DAY), now);
        }
        assert_eq!(record.check_duplicates(5), Err(Deferral { limit: Limit::Duplicates, until: WEEK }));
        for now in (0..20).map(|renewal| WEEK + renewal * 16 * HOUR) {
            record.check_duplicates(now).unwrap();
            record.succeed(certificate(now, DAY), now);
        }
    }

    #[test]
    fn is_obsolete_after_two_lifetimes_and_the_back_off() {
        let mut record = Record::default();
        record.succeed(certificate(0, WEEK), 0);
        assert!(!record.is_obsolete(2 * WEEK - 1) && record.is_obsolete(2 * WEEK));
        let retry_at = fail(&mut record, Cause::HttpValidation, None, 2 * WEEK);
        assert!(!record.is_obsolete(retry_at) && record.is_obsolete(retry_at + DAY));
    }
}

//! Decides whether an order stays within the CA's limits and the tenant's share.
//!
//! Let's Encrypt enforces its limits with token buckets. The ledger uses sliding windows of the same size, which never
//! allow more. `record` has the limits that apply to one subject.

use crate::{HOUR, UnixTime, WEEK, fingerprint};
use futures_util::future::BoxFuture;
use runtime::BoxError;
use serde::{Deserialize, Serialize};

const ORDER_WINDOW: u64 = 3 * HOUR;
/// The maximum number of orders in [`ORDER_WINDOW`].
const MAX_ORDERS: usize = 300;
/// The number of orders from which only the operator may order.
const MAX_ORDERS_FOR_RENEWALS: usize = 280;
/// The number of orders from which tenants may only renew.
const MAX_ORDERS_FOR_NEW_NAMES: usize = 200;
/// The orders that one tenant may place in [`ORDER_WINDOW`], or twice its share if that is more.
const MIN_ORDERS_PER_TENANT: usize = 20;
/// The tenants' new certificates in a week, in all domains. This keeps the ledger within the size of a secret.
const MAX_NEW_CERTIFICATES: usize = 2000;

/// The limits on new certificates in 7 days. Renewals do not count.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The CA's limit per registered domain. A fifth of it is reserved for the operator.
    pub per_domain: usize,
    /// The share of one tenant, in all domains.
    pub per_tenant: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { per_domain: 50, per_tenant: 5 }
    }
}

impl Limits {
    /// Returns the number of a domain's new certificates from which only the operator gets more.
    pub fn per_domain_for_tenants(&self) -> usize {
        self.per_domain - self.per_domain / 5
    }
}

/// Finds the tenants whose share differs from [`Limits::per_tenant`].
pub trait Shares: Send + Sync + 'static {
    /// Returns the tenant's own share, if it has one.
    fn share_of<'a>(&'a self, tenant: &'a str) -> BoxFuture<'a, Result<Option<usize>, BoxError>>;
}

/// An order that is about to be placed.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) subject: &'a str,
    /// The tenant, or `None` for the operator.
    pub(crate) tenant: Option<&'a str>,
    pub(crate) is_renewal: bool,
}

/// The limit that defers an order.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Limit {
    #[error("the account has used its share of {0} new certificates in 7 days; ask the operator to raise it")]
    TenantShare(usize),
    #[error("the account has placed too many orders for certificates in 3 hours")]
    TenantOrders,
    #[error("the domain {0} has reached its limit of new certificates in 7 days")]
    Domain(String),
    #[error("the server has reached its limit of new certificates in 7 days")]
    NewCertificates,
    #[error("the server has placed too many orders for certificates in 3 hours")]
    Orders,
    #[error("the name has reached its limit of certificates in 7 days")]
    Duplicates,
}

/// The refusal of an order, and the time at which the limit next has room.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Deferral {
    pub(crate) limit: Limit,
    pub(crate) until: UnixTime,
}

/// Defers an order by `limit` if there are already `max` events at `times`, each of which counts for `window` seconds.
pub(crate) fn check_window(
    times: impl Iterator<Item = UnixTime>,
    max: usize,
    window: u64,
    now: UnixTime,
    limit: Limit,
) -> Result<(), Deferral> {
    let mut ends: Vec<UnixTime> = times.map(|time| time + window).filter(|end| *end > now).collect();
    let Some(excess) = ends.len().checked_sub(max) else { return Ok(()) };
    ends.sort_unstable();
    Err(Deferral { limit, until: ends.get(excess).copied().unwrap_or(now + window) })
}

/// The recent orders of one ACME account. Names are stored as fingerprints, so all entries have the same size.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct Ledger {
    orders: Vec<Order>,
    new_certificates: Vec<NewCertificate>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Order {
    at: UnixTime,
    tenant: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
struct NewCertificate {
    at: UnixTime,
    tenant: Option<String>,
    subject: String,
    domain: String,
}

impl Ledger {
    /// Records an order and its certificate, unless that would exceed a limit.
    pub(crate) fn charge(&mut self, request: Request<'_>, limits: Limits, now: UnixTime) -> Result<(), Deferral> {
        self.orders.retain(|order| order.at + ORDER_WINDOW > now);
        self.new_certificates.retain(|certificate| certificate.at + WEEK > now);
        let tenant = request.tenant.map(fingerprint);
        if !request.is_renewal {
            self.check_new_certificate(request, limits, now)?;
        }
        if tenant.is_some() {
            let own = self.orders.iter().filter(|order| order.tenant == tenant).map(|order| order.at);
            let max_own = MIN_ORDERS_PER_TENANT.max(limits.per_tenant.saturating_mul(2));
            check_window(own, max_own, ORDER_WINDOW, now, Limit::TenantOrders)?;
        }
        let max_orders = match (request.tenant, request.is_renewal) {
            (None, _) => MAX_ORDERS,
            (Some(_), true) => MAX_ORDERS_FOR_RENEWALS,
            (Some(_), false) => MAX_ORDERS_FOR_NEW_NAMES,
        };
        check_window(self.orders.iter().map(|order| order.at), max_orders, ORDER_WINDOW, now, Limit::Orders)?;

        self.orders.push(Order { at: now, tenant: tenant.clone() });
        if !request.is_renewal {
            self.refund(request.subject);
            let (subject, domain) = (fingerprint(request.subject), fingerprint(registered_domain(request.subject)));
            self.new_certificates.push(NewCertificate { at: now, tenant, subject, domain });
        }
        Ok(())
    }

    fn check_new_certificate(&self, request: Request<'_>, limits: Limits, now: UnixTime) -> Result<(), Deferral> {
        // The subject has an entry already if a restart interrupted its order.
        let subject = fingerprint(request.subject);
        let others = self.new_certificates.iter().filter(|certificate| certificate.subject != subject);
        let time = |certificate: &NewCertificate| certificate.at;
        let tenant = request.tenant.map(fingerprint);
        if tenant.is_some() {
            let own = others.clone().filter(|certificate| certificate.tenant == tenant).map(time);
            check_window(own, limits.per_tenant, WEEK, now, Limit::TenantShare(limits.per_tenant))?;
            check_window(others.clone().map(time), MAX_NEW_CERTIFICATES, WEEK, now, Limit::NewCertificates)?;
        }
        let domain = registered_domain(request.subject);
        let domain_id = fingerprint(domain);
        let max = if tenant.is_some() { limits.per_domain_for_tenants() } else { limits.per_domain };
        let in_domain = others.filter(|certificate| certificate.domain == domain_id).map(time);
        check_window(in_domain, max, WEEK, now, Limit::Domain(domain.to_owned()))
    }

    /// Removes the charge for a certificate that was not issued. Its order still counts.
    pub(crate) fn refund(&mut self, subject: &str) {
        let subject = fingerprint(subject);
        self.new_certificates.retain(|certificate| certificate.subject != subject);
    }

    /// Counts the new certificates of the last 7 days in a registered domain.
    pub(crate) fn count_in_domain(&self, domain: &str, now: UnixTime) -> usize {
        let domain = fingerprint(domain);
        self.new_certificates.iter().filter(|entry| entry.domain == domain && entry.at + WEEK > now).count()
    }
}

/// Returns the domain that a registrar has assigned, according to the Public Suffix List.
pub(crate) fn registered_domain(subject: &str) -> &str {
    let name = subject.trim_start_matches("*.");
    psl::domain_str(name).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(ledger: &mut Ledger, subject: &str, tenant: Option<&str>, now: UnixTime) -> Result<(), Deferral> {
        ledger.charge(Request { subject, tenant, is_renewal: false }, Limits::default(), now)
    }

    fn renew(ledger: &mut Ledger, tenant: Option<&str>, now: UnixTime) -> Result<(), Deferral> {
        ledger.charge(Request { subject: "old.example.com", tenant, is_renewal: true }, Limits::default(), now)
    }

    #[test]
    fn a_share_spans_all_domains_and_returns_after_a_week() {
        let ledger = &mut Ledger::default();
        for number in 0..5 {
            order(ledger, &format!("shop{number}.com"), Some("a"), 100 + number).unwrap();
        }
        let deferral = Deferral { limit: Limit::TenantShare(5), until: 100 + WEEK };
        assert_eq!(order(ledger, "more.com", Some("a"), 99 + WEEK), Err(deferral));
        renew(ledger, Some("a"), 99 + WEEK).unwrap();
        order(ledger, "other.com", Some("b"), 99 + WEEK).unwrap();
        order(ledger, "more.com", Some("a"), 100 + WEEK).unwrap();
        assert_eq!(order(ledger, "last.com", Some("a"), 100 + WEEK).unwrap_err().until, 101 + WEEK);
    }

    #[test]
    fn a_fifth_of_a_domain_is_reserved_for_the_operator() {
        let ledger = &mut Ledger::default();
        for number in 0..40 {
            order(ledger, &format!("app.t{number}.example.co.uk"), Some(&number.to_string()), 0).unwrap();
        }
        let full = || Err(Deferral { limit: Limit::Domain("example.co.uk".into()), until: WEEK });
        assert_eq!(order(ledger, "late.example.co.uk", Some("late"), 1), full());
        order(ledger, "other.co.uk", Some("late"), 1).unwrap();
        for number in 0..10 {
            order(ledger, &format!("*.o{number}.example.co.uk"), None, 1).unwrap();
        }
        assert_eq!(order(ledger, "example.co.uk", None, 1), full());
        assert_eq!(ledger.count_in_domain("example.co.uk", 1), 50);
        let renewal = Request { subject: "app.t1.example.co.uk", tenant: Some("1"), is_renewal: true };
        ledger.charge(renewal, Limits::default(), 1).unwrap();
    }

    #[test]
    fn orders_are_reserved_for_renewals_and_then_for_the_operator() {
        let ledger = &mut Ledger::default();
        let new_names = (0..400).filter(|n| order(ledger, &format!("d{n}.com"), Some(&n.to_string()), 0).is_ok());
        assert_eq!(new_names.count(), 200);
        assert_eq!((0..400).filter(|n| renew(ledger, Some(&n.to_string()), 0).is_ok()).count(), 80);
        assert_eq!((0..400).filter(|_| renew(ledger, None, 0).is_ok()).count(), 20);
        assert_eq!(renew(ledger, None, 1), Err(Deferral { limit: Limit::Orders, until: 3 * HOUR }));
        order(ledger, "late.com", Some("late"), 3 * HOUR).unwrap();
    }

    #[test]
    fn failed_orders_use_no_share_but_are_limited() {
        let ledger = &mut Ledger::default();
        for number in 0..20 {
            let subject = format!("n{number}.example.com");
            order(ledger, &subject, Some("a"), 0).unwrap();
            ledger.refund(&subject);
        }
        assert_eq!(order(ledger, "example.com", Some("a"), 0).unwrap_err().limit, Limit::TenantOrders);
        assert_eq!(ledger.count_in_domain("example.com", 0), 0);
    }

    #[test]
    fn an_interrupted_order_is_charged_once() {
        let ledger = &mut Ledger::default();
        (0..10).for_each(|now| order(ledger, "example.com", Some("a"), now).unwrap());
        assert_eq!(ledger.count_in_domain("example.com", 10), 1);
    }

    #[test]
    fn a_share_of_zero_allows_nothing_new() {
        let request = Request { subject: "example.com", tenant: Some("a"), is_renewal: false };
        let deferral = Ledger::default().charge(request, Limits { per_domain: 50, per_tenant: 0 }, 0).unwrap_err();
        assert_eq!(deferral.limit, Limit::TenantShare(0));
    }

    #[test]
    fn a_full_ledger_fits_in_a_secret() {
        let (at, id) = (u64::from(u32::MAX), fingerprint(""));
        let order = |_| Order { at, tenant: Some(id.clone()) };
        let certificate = |_| NewCertificate { at, tenant: Some(id.clone()), subject: id.clone(), domain: id.clone() };
        let ledger = Ledger {
            orders: (0..MAX_ORDERS).map(order).collect(),
            new_certificates: (0..MAX_NEW_CERTIFICATES + 100).map(certificate).collect(),
        };
        assert!(serde_json::to_vec(&ledger).unwrap().len() < vault::MAX_VALUE_BYTES);
    }
}

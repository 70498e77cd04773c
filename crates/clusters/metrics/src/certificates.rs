//! Metrics of the certificates that the server obtains over ACME.

use crate::{Label, LabelledCounter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The orders and the expiry of certificates. The label `holder` is `operator` or `tenant`.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// Orders, by result: `issued`, `failed`, or `deferred` by the allowance.
    pub orders: LabelledCounter,
    expiry: Family<Label, Gauge>,
    failing: Family<Label, Gauge>,
}

impl Certificates {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let orders = LabelledCounter::register(registry, "certificate_orders", "result", "Orders of certificates");
        orders.declare(&["issued", "failed", "deferred"]);
        let metrics = Self { orders, expiry: Family::default(), failing: Family::default() };
        let help = "Earliest expiry of a certificate, or 0 if there is none";
        registry.register("certificate_expiry_timestamp_seconds", help, metrics.expiry.clone());
        registry.register("certificates_failing", "Host names whose last order failed", metrics.failing.clone());
        metrics.clear();
        metrics
    }

    /// Records the earliest expiry, in Unix seconds, and the number of failing names of one kind of holder.
    pub fn set(&self, holder: &'static str, expiry_seconds: u64, failing: usize) {
        self.expiry.get_or_create(&[("holder", holder)]).set(expiry_seconds.try_into().unwrap_or(i64::MAX));
        self.failing.get_or_create(&[("holder", holder)]).set(failing.try_into().unwrap_or(i64::MAX));
    }

    /// Sets the gauges to zero, as on a server that manages no certificates.
    pub fn clear(&self) {
        for holder in ["operator", "tenant"] {
            self.set(holder, 0, 0);
        }
    }
}

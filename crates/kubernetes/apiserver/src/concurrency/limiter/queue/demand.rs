//! Tracks the recent concurrency of each tenant, in order to throttle the busiest ones.
//!
//! Saturated CPUs increase latency for all tenants. While a tenant with low demand is active, tenants with higher
//! demand are therefore limited to a similar concurrency. A tenant that is alone is not throttled.
//!
//! The request queue uses this to decide how many *seats* (concurrently running requests) a tenant gets.

use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// The measurement window. Demand is remembered for at most two windows.
const WINDOW: Duration = Duration::from_millis(20);
/// Minimum number of requests per window for a tenant to count as active. Occasional requests cause no throttling.
pub(super) const MIN_ACTIVE_REQUESTS: usize = 4;
/// A tenant is flooding if its demand is at least this multiple of another tenant's.
const FLOOD_FACTOR: usize = 4;

/// The demand of a tenant is its peak number of running and queued requests in a window.
#[derive(Debug)]
pub(super) struct DemandTracker {
    window_start: Instant,
    /// The demand in the current window, by tenant.
    current: HashMap<String, Demand>,
    /// The active tenant with the lowest demand in the previous window.
    lowest: Option<(String, usize)>,
    second_lowest: Option<usize>,
}

#[derive(Debug, Default)]
struct Demand {
    arrivals: usize,
    peak: usize,
}

impl DemandTracker {
    pub(super) fn new() -> Self {
        Self { window_start: Instant::now(), current: HashMap::new(), lowest: None, second_lowest: None }
    }

    /// Records an arrival. `requests` is the tenant's number of running and queued requests, including the new one.
    pub(super) fn record_arrival(&mut self, tenant: &str, requests: usize, now: Instant) {
        self.advance(now);
        if !self.current.contains_key(tenant) {
            self.current.insert(tenant.to_owned(), Demand::default());
        }
        if let Some(current) = self.current.get_mut(tenant) {
            current.arrivals += 1;
            current.peak = current.peak.max(requests);
        }
    }

    /// The seat limit for a tenant with `requests` running and queued requests, or `None` if it is not throttled.
    pub(super) fn seat_limit(&self, tenant: &str, requests: usize, min_seats: usize) -> Option<usize> {
        // `min_seats` is a floor below which no tenant is throttled.
        let other_demand = self.lowest_other_demand(tenant)?;
        // The limit is the other tenant's demand, or half of it if this tenant asks for at least twice as much.
        let limit = if requests < 2 * other_demand { other_demand } else { other_demand / 2 };
        (other_demand < requests).then(|| min_seats.max(limit))
    }

    /// Whether `requests` far exceeds the demand of another active tenant.
    pub(super) fn is_flood(&self, tenant: &str, requests: usize) -> bool {
        self.lowest_other_demand(tenant).is_some_and(|other_demand| requests >= FLOOD_FACTOR * other_demand)
    }

    /// The lowest demand among the other active tenants.
    fn lowest_other_demand(&self, tenant: &str) -> Option<usize> {
        let (lowest, demand) = self.lowest.as_ref()?;
        if lowest == tenant { self.second_lowest } else { Some(*demand) }
    }

    /// Starts a new window if the current one has ended.
    pub(super) fn advance(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.window_start);
        if elapsed < WINDOW {
            return;
        }
        self.window_start = now;
        (self.lowest, self.second_lowest) = (None, None);
        for (tenant, Demand { arrivals, peak: requests }) in self.current.drain() {
            if arrivals < MIN_ACTIVE_REQUESTS || elapsed >= 2 * WINDOW {
                continue;
            }
            if self.lowest.as_ref().is_none_or(|(_, lowest)| requests < *lowest) {
                self.second_lowest = self.lowest.replace((tenant, requests)).map(|(_, demand)| demand);
            } else if self.second_lowest.is_none_or(|second_lowest| requests < second_lowest) {
                self.second_lowest = Some(requests);
            }
        }
    }
}

//! The operator's limits on the time for which VMs run.

use jiff::SignedDuration;
use market_protocol::bidder;
use std::time::Duration;

/// Replaces the defaults of [`bidder::Options`]. A field that is `None` keeps its default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lifetimes {
    /// The longest contract that a new bid offers. Zero removes the limit.
    pub max_lifetime: Option<Duration>,
    /// The time for which a renter's account must be deactivated, taken down or deleted before its VMs are destroyed.
    pub inactive_renter_timeout: Option<Duration>,
}

impl Lifetimes {
    pub(crate) fn apply(self, options: &mut bidder::Options) {
        let signed = |duration: Duration| SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX);
        if let Some(lifetime) = self.max_lifetime {
            options.max_lifetime = (!lifetime.is_zero()).then(|| signed(lifetime));
        }
        if let Some(timeout) = self.inactive_renter_timeout.map(signed) {
            options.inactive_grace_period = timeout;
            // Polling is the only way to notice such an account.
            options.poll_interval = options.poll_interval.min(timeout.max(SignedDuration::from_secs(1)));
        }
    }
}

//! The node autoscaler's exponential backoff after a *decline*: a request for a new machine that the VM provider
//! refused or failed to start.

/// The backoff state of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backoff {
    /// The number of consecutive declines.
    pub(crate) declines: u32,
    /// The Unix time before which no machine is requested.
    pub(crate) until: i64,
}

impl Backoff {
    /// Records a decline at `now`. The delay starts at `base_seconds` and doubles each time, up to `max_seconds`.
    pub(crate) fn after_decline(previous: Option<Self>, now: i64, base_seconds: i64, max_seconds: i64) -> Self {
        let declines = previous.map_or(0, |previous| previous.declines).saturating_add(1);
        let factor = 1_i64 << (declines - 1).min(30);
        Self { declines, until: now.saturating_add(base_seconds.max(1).saturating_mul(factor).min(max_seconds.max(1))) }
    }
}

//! Exponential backoff after the provider declines a claim.

/// The backoff state of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The number of consecutive declines.
    pub declines: u32,
    /// The Unix time before which no machine is requested.
    pub until: i64,
}

impl Backoff {
    /// Records a decline at `now`. The delay starts at `base` and doubles each time, up to `cap`.
    #[must_use]
    pub fn after_decline(before: Option<Self>, now: i64, base: i64, cap: i64) -> Self {
        let declines = before.map_or(0, |b| b.declines).saturating_add(1);
        let factor = 1_i64 << (declines - 1).min(30);
        Self { declines, until: now.saturating_add(base.max(1).saturating_mul(factor).min(cap.max(1))) }
    }
}

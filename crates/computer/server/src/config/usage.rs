//! How the server measures the usage of accounts, and the defaults of their monthly limits.

use anyhow::{Result, ensure};
use api::account::MonthlyLimits;
use std::time::Duration;

/// An account is measured while it is active, which it stays for two minutes after its last write.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// The measurement of storage and traffic, and the monthly limits.
#[derive(Clone, Copy, Debug)]
pub struct UsageConfig {
    pub(crate) limits: MonthlyLimits,
    pub(crate) interval: Duration,
}

impl UsageConfig {
    /// Validates the settings. `limits` apply to the accounts that do not override them, and `interval` is the time
    /// between two measurements of an active account.
    pub fn new(limits: MonthlyLimits, interval: Duration) -> Result<Self> {
        ensure!(!interval.is_zero() && interval <= MAX_INTERVAL, "--usage-interval must be from 1s to 1m");
        Ok(Self { limits, interval })
    }
}

//! Saves a last moment before the server stops, so that a planned move to another host loses nothing.

use super::{Backups, SAVE_POLL_INTERVAL};
use std::sync::Weak;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Saves the last moment of a server. It does not keep the server alive.
#[derive(Clone, Default)]
pub struct LastMomentSaver(pub(crate) Weak<Backups>);

impl LastMomentSaver {
    /// Waits up to `timeout` until a moment has all writes so far, and otherwise logs what the repository lacks. It does
    /// nothing unless this process runs the continuous backup.
    pub async fn save(&self, timeout: Duration) {
        let Some(backups) = self.0.upgrade() else { return };
        let Some(continuous) = &backups.continuous else { return };
        let deadline = Instant::now() + timeout;
        let Some(requested_at) = backups.request_sweep() else { return };
        while let Some(report) = backups.own_report(None) {
            let saved_until = report.complete_until().min(report.secrets_at);
            if saved_until >= Some(requested_at) {
                return tracing::info!(moment = report.moment, "saved the last moment of the continuous backup");
            }
            if report.error.is_some() || Instant::now() >= deadline {
                let saved_until = saved_until.map(|time| format!("{time:.0}"));
                return tracing::warn!(
                    saved_until,
                    error = report.error,
                    "the continuous backup lacks the last writes"
                );
            }
            continuous.round_requested.notify_one();
            sleep(SAVE_POLL_INTERVAL).await;
        }
    }
}

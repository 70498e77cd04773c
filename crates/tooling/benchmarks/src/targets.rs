//! Checks the figures of a benchmark against their targets.

use anyhow::{Result, ensure};
use test_artifacts::Figure;

/// The keys of the figures that have missed their targets. As an error, it means that all measurements were completed.
#[derive(Debug, Default, thiserror::Error)]
#[error("missed targets: {}", .0.join("; "))]
pub(crate) struct MissedTargets(Vec<String>);

impl MissedTargets {
    /// Records a figure, and adds it to the list if it misses its target.
    pub(crate) fn check(&mut self, figure: &Figure) -> Result<()> {
        if !figure.meets_target() {
            self.0.push(figure.key.clone());
        }
        figure.record()
    }

    pub(crate) fn into_result(self) -> Result<()> {
        ensure!(self.0.is_empty(), self);
        Ok(())
    }
}

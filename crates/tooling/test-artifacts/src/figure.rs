//! The results that the benchmarks pass to `cargo xtask bench headline`.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

/// The environment variable that names an existing file, to which a benchmark appends its figures as lines of JSON.
pub const FIGURES_VARIABLE: &str = "BENCH_FIGURES";
/// The exit code of a benchmark that has completed its measurements, but has missed a target.
pub const MISSED_TARGET_EXIT_CODE: u8 = 3;

/// One measured value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figure {
    /// Identifies the figure among those of its benchmark.
    pub key: String,
    /// The server's result.
    pub value: f64,
    /// The result of the program or case that it is compared with, in the same unit.
    pub peer: Option<f64>,
    /// The target, if there is one.
    pub target: Option<Bound>,
}

/// The target of a [`Figure`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Bound {
    /// The minimum value.
    AtLeast(f64),
    /// The maximum value.
    AtMost(f64),
    /// The maximum ratio to the peer's value.
    RatioAtMost(f64),
}

impl Figure {
    /// Creates a figure without a peer or a target.
    pub fn new(key: &str, value: f64) -> Self {
        Self { key: key.to_owned(), value, peer: None, target: None }
    }

    /// Sets the peer's value.
    pub fn with_peer(self, peer: f64) -> Self {
        Self { peer: Some(peer), ..self }
    }

    /// Sets the target.
    pub fn with_target(self, target: Bound) -> Self {
        Self { target: Some(target), ..self }
    }

    /// The value divided by the peer's.
    pub fn ratio(&self) -> Option<f64> {
        self.peer.map(|peer| self.value / peer)
    }

    /// Whether the figure meets its target, or has none.
    pub fn meets_target(&self) -> bool {
        match self.target {
            None => true,
            Some(Bound::AtLeast(minimum)) => self.value >= minimum,
            Some(Bound::AtMost(maximum)) => self.value <= maximum,
            Some(Bound::RatioAtMost(maximum)) => self.ratio().is_some_and(|ratio| ratio <= maximum),
        }
    }

    /// Appends the figure to the file in [`FIGURES_VARIABLE`], if that is set.
    pub fn record(&self) -> Result<()> {
        let Some(path) = std::env::var_os(FIGURES_VARIABLE) else { return Ok(()) };
        let line = serde_json::to_string(self)?;
        let written = File::options().append(true).open(&path).and_then(|mut file| writeln!(file, "{line}"));
        written.with_context(|| format!("cannot append to {}", path.display()))
    }

    /// Reads the figures that were recorded in a file.
    ///
    /// # Errors
    /// When the file cannot be read, or a value is not a finite number.
    pub fn read_all(path: &Path) -> Result<Vec<Self>> {
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        text.lines().map(|line| serde_json::from_str(line).with_context(|| format!("invalid figure: {line}"))).collect()
    }
}

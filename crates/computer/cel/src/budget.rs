//! What evaluations may cost. A unit is about one simple operation.

use crate::error::Error;
use crate::library::pattern::Patterns;

/// What one evaluation may cost, as upstream.
const PER_EVALUATION: u64 = 1_000_000;
/// How deep values may nest that are compared or converted, which recurses.
const MAX_DEPTH: usize = 100;

/// Units that a number of evaluations may use together. One evaluation uses at most 1,000,000.
#[derive(Clone, Debug)]
pub struct Budget {
    left: u64,
    /// What the running evaluation may still use.
    current: u64,
    depth: usize,
    /// Regular expressions that need not be compiled again.
    pub(crate) patterns: Patterns,
}

impl Budget {
    /// A budget of `units` for all evaluations that share it.
    #[must_use]
    pub fn new(units: u64) -> Self {
        Self { left: units, current: units.min(PER_EVALUATION), depth: 0, patterns: Patterns::default() }
    }

    /// The units that are left.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Takes `units`, which everybody does before the work.
    pub(crate) fn charge(&mut self, units: u64) -> Result<(), Error> {
        let enough = units <= self.current;
        let taken = units.min(self.current);
        self.current -= taken;
        self.left = self.left.saturating_sub(taken);
        if enough { Ok(()) } else { Err(Error::CostLimit) }
    }

    /// Takes a unit for every ten bytes that are read or written.
    pub(crate) fn traverse(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge(bytes as u64 / 10)
    }

    /// Runs an evaluation, which may happen inside another one.
    pub(crate) fn evaluation<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.current, self.left.min(PER_EVALUATION));
        let result = run(self);
        self.current = outer.min(self.left);
        result
    }

    /// Goes one level deeper into a value.
    pub(crate) fn nested<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth >= MAX_DEPTH {
            return Err(Error::new("value is nested too deeply"));
        }
        self.depth += 1;
        let result = run(self);
        self.depth -= 1;
        result
    }
}

/// Enough for one evaluation.
impl Default for Budget {
    fn default() -> Self {
        Self::new(PER_EVALUATION)
    }
}

//! Runtime cost limits. One cost unit is roughly one simple operation.

use crate::error::Error;
use crate::library::pattern::PatternCache;

/// Maximum cost of one evaluation, as upstream.
const MAX_EVALUATION_COST: u64 = 1_000_000;
/// Maximum recursion depth when comparing or converting values.
const MAX_DEPTH: usize = 100;

/// A cost budget shared by several evaluations. Each evaluation is also limited to 1,000,000 units.
#[derive(Clone, Debug)]
pub struct Budget {
    total_left: u64,
    /// Units left for the current evaluation.
    evaluation_left: u64,
    depth: usize,
    /// Recently compiled regular expressions.
    pub(crate) patterns: PatternCache,
}

impl Budget {
    /// A budget of `units` for all evaluations that share it.
    pub fn new(units: u64) -> Self {
        Self {
            total_left: units,
            evaluation_left: units.min(MAX_EVALUATION_COST),
            depth: 0,
            patterns: PatternCache::default(),
        }
    }

    /// The units that are left.
    pub fn left(&self) -> u64 {
        self.total_left
    }

    /// Deducts `units`. Callers must charge before doing the work.
    pub(crate) fn charge(&mut self, units: u64) -> Result<(), Error> {
        let is_within_limit = units <= self.evaluation_left;
        let charged = units.min(self.evaluation_left);
        self.evaluation_left -= charged;
        self.total_left = self.total_left.saturating_sub(charged);
        if is_within_limit { Ok(()) } else { Err(Error::CostLimit) }
    }

    /// Charges one unit per ten bytes read or written.
    pub(crate) fn charge_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge(bytes as u64 / 10)
    }

    /// Runs an evaluation with its own per-evaluation limit. Calls can nest.
    pub(crate) fn run_evaluation<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let outer_left = std::mem::replace(&mut self.evaluation_left, self.total_left.min(MAX_EVALUATION_COST));
        let result = run(self);
        self.evaluation_left = outer_left.min(self.total_left);
        result
    }

    /// Runs `run` one nesting level deeper, or fails at the depth limit.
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
        Self::new(MAX_EVALUATION_COST)
    }
}

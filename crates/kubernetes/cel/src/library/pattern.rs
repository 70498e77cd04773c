//! Compiles and caches regular expressions, and charges for compilation.

use crate::budget::Budget;
use crate::error::Error;
use api_values::re2;
use regex::{Regex, RegexBuilder};
use std::sync::Arc;

/// Size limits to try in order, as `(compiled bytes, cost)`. Compiling is much slower than matching, and its time
/// depends on the compiled size, not on the source length.
const SIZE_TIERS: [(usize, u64); 3] = [(16 << 10, 400), (64 << 10, 1200), (1 << 20, 16_000)];
/// The checker can compile one pattern of the second tier, and one of the first tier for every 20 bytes of source.
const MIN_LITERAL_COST: u64 = 1600;
const LITERAL_COST_PER_BYTE: u64 = 20;
/// Number of compiled patterns cached per budget.
const CACHE_CAPACITY: usize = 4;

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    source: String,
    regex: Regex,
    is_large: bool,
}

impl Pattern {
    /// Returns the budget for compiling the literal patterns of an expression when it is checked.
    pub(crate) fn literal_budget(expression: &str) -> Budget {
        Budget::new(MIN_LITERAL_COST + LITERAL_COST_PER_BYTE * expression.len() as u64)
    }

    /// Whether the syntax of `source` is valid. The check does not compile the pattern.
    pub(crate) fn is_valid(source: &str) -> bool {
        let Some(translated) = re2::translate(source) else { return false };
        matches!(build(&translated, 0), Ok(_) | Err(regex::Error::CompiledTooBig(_)))
    }

    /// Compiles a pattern and charges the cost to `budget`.
    ///
    /// # Errors
    ///
    /// Fails if the pattern is invalid or too large, or the budget is exhausted.
    pub(crate) fn compile(source: &str, budget: &mut Budget) -> Result<Self, Error> {
        let parse_error = || Error::new(format!("error parsing regexp: `{source}`"));
        budget.charge_bytes(source.len())?;
        let translated = re2::translate(source).ok_or_else(parse_error)?;
        for (max_bytes, cost) in SIZE_TIERS {
            budget.charge(cost)?;
            match build(&translated, max_bytes) {
                Ok(regex) => {
                    return Ok(Self { source: source.to_owned(), regex, is_large: max_bytes > SIZE_TIERS[0].0 });
                }
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(_) => break,
            }
        }
        Err(parse_error())
    }

    /// Whether the compiled pattern exceeds the first size limit.
    pub(crate) fn is_large(&self) -> bool {
        self.is_large
    }

    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    pub(super) fn regex(&self) -> &Regex {
        &self.regex
    }
}

fn build(translated: &str, max_bytes: usize) -> Result<Regex, regex::Error> {
    RegexBuilder::new(translated).size_limit(max_bytes).dfa_size_limit(1 << 20).nest_limit(100).build()
}

/// The most recently compiled patterns.
#[derive(Clone, Debug, Default)]
pub(crate) struct PatternCache(Vec<Arc<Pattern>>);

impl PatternCache {
    fn get(&self, source: &str) -> Option<Arc<Pattern>> {
        self.0.iter().find(|pattern| pattern.source == source).cloned()
    }

    fn insert(&mut self, pattern: Pattern) -> Arc<Pattern> {
        let pattern = Arc::new(pattern);
        self.0.truncate(CACHE_CAPACITY - 1);
        self.0.insert(0, Arc::clone(&pattern));
        pattern
    }
}

impl Budget {
    /// Returns a copy of a program's pattern. Matching fills the caches of the copy, which are freed with this budget.
    pub(super) fn copy_of(&mut self, pattern: &Pattern) -> Arc<Pattern> {
        self.patterns.get(&pattern.source).unwrap_or_else(|| self.patterns.insert(pattern.clone()))
    }

    /// Returns the compiled pattern. A cache hit costs nothing.
    pub(super) fn pattern(&mut self, source: &str) -> Result<Arc<Pattern>, Error> {
        if let Some(cached) = self.patterns.get(source) {
            return Ok(cached);
        }
        let pattern = Pattern::compile(source, self)?;
        Ok(self.patterns.insert(pattern))
    }
}

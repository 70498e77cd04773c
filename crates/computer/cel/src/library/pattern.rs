//! Regular expressions, and what it takes to compile them.

use crate::budget::Budget;
use crate::error::Error;
use apimachinery::re2;
use regex::{Regex, RegexBuilder};
use std::sync::Arc;

/// How large a compiled expression may be, in bytes, and what it takes to try so large a one. Compiling is
/// far slower than matching, and its time grows with the result, not with the source.
const SIZES: [(usize, u64); 3] = [(16 << 10, 400), (64 << 10, 1200), (1 << 20, 16_000)];
/// Expressions that are kept while a program runs.
const KEPT: usize = 4;

/// A compiled regular expression.
#[derive(Debug)]
pub(crate) struct Pattern {
    source: String,
    regex: Regex,
}

impl Pattern {
    /// Compiles `source`.
    ///
    /// # Errors
    ///
    /// It is no regular expression, or a very large one.
    pub(crate) fn new(source: &str) -> Result<Self, Error> {
        Self::compile(source, &mut Budget::default())
    }

    /// Compiles an expression that comes up while a program runs, and takes what that costs.
    fn compile(source: &str, budget: &mut Budget) -> Result<Self, Error> {
        let failed = || Error::new(format!("error parsing regexp: `{source}`"));
        budget.traverse(source.len())?;
        let text = re2::translate(source).ok_or_else(failed)?;
        for (size, units) in SIZES {
            budget.charge(units)?;
            match RegexBuilder::new(&text).size_limit(size).dfa_size_limit(1 << 20).nest_limit(100).build() {
                Ok(regex) => return Ok(Self { source: source.to_owned(), regex }),
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(_) => break,
            }
        }
        Err(failed())
    }

    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    pub(super) fn regex(&self) -> &Regex {
        &self.regex
    }
}

/// The expressions that came up last.
#[derive(Clone, Debug, Default)]
pub(crate) struct Patterns(Vec<Arc<Pattern>>);

impl Budget {
    /// The compiled form of `source`, which costs nothing when it came up just before.
    pub(super) fn pattern(&mut self, source: &str) -> Result<Arc<Pattern>, Error> {
        if let Some(known) = self.patterns.0.iter().find(|pattern| pattern.source == source) {
            return Ok(known.clone());
        }
        let pattern = Arc::new(Pattern::compile(source, self)?);
        self.patterns.0.truncate(KEPT - 1);
        self.patterns.0.insert(0, pattern.clone());
        Ok(pattern)
    }
}

//! Compiles and matches the regular expressions of `pattern`, with limits on their memory and time.
//!
//! A compiled pattern holds only its NFA. The state for matching belongs to one validation and is freed with it.

use super::Schema;
use super::work::{MAX_STEPS, Steps, Validation};
use crate::re2;
use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, OnceLock};

/// Maximum length of a pattern.
const MAX_SOURCE_BYTES: usize = 64 << 10;
/// Maximum number of Unicode classes such as `\pL` in a pattern. The parser expands each to several kilobytes.
const MAX_UNICODE_CLASSES: usize = 256;
/// Maximum size of a compiled pattern.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// Maximum size of the compiled patterns that one CRD keeps.
pub(crate) const MAX_CRD_PATTERN_BYTES: usize = 8 << 20;
/// The memory of a compiled pattern, apart from its NFA states.
const OVERHEAD_BYTES: usize = 1 << 10;
/// Parsing a byte of a pattern takes about as long as compiling this many bytes.
const PARSE_FACTOR: usize = 16;
/// The steps for compiling one byte during a validation.
const COMPILE_STEPS: usize = 4;
/// Maximum size of the DFA states that a validation builds for one pattern.
const DFA_CACHE_BYTES: usize = 128 << 10;

/// An RE2 regular expression, compiled on first use.
#[derive(Clone, Debug)]
pub struct Pattern {
    source: String,
    compiled: OnceLock<Compiled>,
}

#[derive(Clone, Debug)]
enum Compiled {
    Valid(Arc<DFA>),
    Invalid,
    /// Its CRD is over the limit, so each validation that needs the pattern compiles it.
    Deferred,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Pattern {
    /// Creates a pattern without compiling it.
    pub fn new(source: &str) -> Self {
        Self { source: source.to_owned(), compiled: OnceLock::new() }
    }

    /// Returns the source text.
    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// Whether the pattern compiles.
    pub fn is_valid(&self) -> bool {
        match self.compiled() {
            Compiled::Deferred => matches!(compile(&self.source).0, Compiled::Valid(_)),
            compiled => matches!(compiled, Compiled::Valid(_)),
        }
    }

    /// Whether the pattern has already failed to compile.
    pub(crate) fn is_known_invalid(&self) -> bool {
        matches!(self.compiled.get(), Some(Compiled::Invalid))
    }

    fn compiled(&self) -> &Compiled {
        self.compiled.get_or_init(|| compile(&self.source).0)
    }

    /// Whether the pattern matches anywhere in `text`. An invalid pattern never matches.
    pub(super) fn is_match(&self, text: &str) -> bool {
        self.is_match_in(text, &mut Validation::new(MAX_STEPS))
    }

    /// Like [`Self::is_match`], as a part of `validation`. Returns `false` if that exceeds its step limit.
    pub(super) fn is_match_in(&self, text: &str, validation: &mut Validation) -> bool {
        let Validation { steps, matchers, .. } = validation;
        let compiled = self.compiled();
        let address = match compiled {
            Compiled::Valid(dfa) => Arc::as_ptr(dfa).addr(),
            Compiled::Invalid => return false,
            Compiled::Deferred => std::ptr::from_ref(self).addr(),
        };
        let matcher = match matchers.0.entry(address) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(match compiled {
                Compiled::Deferred if steps.require(MAX_PATTERN_BYTES * COMPILE_STEPS) => {
                    let (compiled, cost_bytes) = compile(&self.source);
                    steps.spend(cost_bytes * COMPILE_STEPS);
                    Matcher::new(&compiled)
                }
                compiled => Matcher::new(compiled),
            }),
        };
        matcher.as_mut().is_some_and(|matcher| matcher.is_match(text, steps))
    }
}

/// Compiles a pattern. Also returns its cost: its size, plus an amount for the time that parsing or failing took.
fn compile(source: &str) -> (Compiled, usize) {
    let unicode_classes = source.matches(r"\p").count() + source.matches(r"\P").count();
    let is_too_large = source.len() > MAX_SOURCE_BYTES || unicode_classes > MAX_UNICODE_CLASSES;
    let Some(translated) = re2::translate(source).filter(|_| !is_too_large) else {
        return (Compiled::Invalid, OVERHEAD_BYTES);
    };
    let parse_cost = (1 + unicode_classes) * OVERHEAD_BYTES + source.len() * PARSE_FACTOR;
    let nfa_config = NFA::config().nfa_size_limit(Some(MAX_PATTERN_BYTES)).which_captures(WhichCaptures::Implicit);
    let nfa = match NFA::compiler().configure(nfa_config).build(&translated) {
        Ok(nfa) => nfa,
        Err(error) => return (Compiled::Invalid, parse_cost + error.size_limit().unwrap_or(0)),
    };
    let cost = parse_cost + nfa.memory_usage();
    // The DFA gives up when its cache is full, and at a Unicode word boundary in text that is not ASCII.
    let dfa_config = DFA::config()
        .cache_capacity(DFA_CACHE_BYTES)
        .skip_cache_capacity_check(true)
        .minimum_cache_clear_count(Some(0))
        .unicode_word_boundary(true);
    let dfa = DFA::builder().configure(dfa_config).build_from_nfa(nfa);
    (dfa.map_or(Compiled::Invalid, |dfa| Compiled::Valid(Arc::new(dfa))), cost)
}

/// Compiles the patterns of one CRD. Equal patterns share the result.
#[derive(Debug, Default)]
pub struct PatternCompiler {
    by_source: HashMap<String, Compiled>,
    bytes: usize,
}

impl PatternCompiler {
    /// Compiles the patterns in `schema`. Once the limit is exceeded, the remaining ones stay uncompiled, and each
    /// validation compiles those that it needs.
    pub fn compile(&mut self, schema: &Schema) {
        if let Some(constraints) = &schema.constraints {
            if let Some(pattern) = &constraints.pattern {
                pattern.compiled.get_or_init(|| self.compile_source(&pattern.source));
            }
            let alternatives = constraints.all_of.iter().chain(&constraints.any_of).chain(&constraints.one_of);
            alternatives.chain(&constraints.not).for_each(|alternative| self.compile(alternative));
        }
        let children = schema.properties.values().chain(&schema.additional_properties).chain(&schema.items);
        children.for_each(|child| self.compile(child));
    }

    /// The approximate memory of the compiled patterns.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.bytes > MAX_CRD_PATTERN_BYTES
    }

    fn compile_source(&mut self, source: &str) -> Compiled {
        if let Some(compiled) = self.by_source.get(source) {
            return compiled.clone();
        }
        if self.is_over_limit() {
            return Compiled::Deferred;
        }
        let (compiled, cost_bytes) = compile(source);
        self.bytes += cost_bytes;
        self.by_source.insert(source.to_owned(), compiled.clone());
        compiled
    }
}

/// The matchers of one validation, by the address of their pattern. An invalid pattern has none.
#[derive(Debug, Default)]
pub(super) struct Matchers(HashMap<usize, Option<Matcher>>);

#[derive(Debug)]
struct Matcher {
    dfa: Arc<DFA>,
    cache: Cache,
    /// The length of all texts so far.
    searched_bytes: usize,
    /// The steps that have been counted for building the DFA states in `cache`.
    build_steps: usize,
}

impl Matcher {
    fn new(compiled: &Compiled) -> Option<Self> {
        let Compiled::Valid(dfa) = compiled else { return None };
        Some(Self { dfa: Arc::clone(dfa), cache: dfa.create_cache(), searched_bytes: 0, build_steps: 0 })
    }

    fn is_match(&mut self, text: &str, steps: &mut Steps) -> bool {
        let nfa = self.dfa.get_nfa();
        let (nfa_states, byte_classes) = (nfa.states().len(), self.dfa.byte_classes().alphabet_len());
        // At worst, each byte visits every NFA state. The DFA does this at most once per cached state and byte class.
        let nfa_steps = (text.len() + 1).saturating_mul(nfa_states);
        if !steps.require(nfa_steps.min(DFA_CACHE_BYTES * byte_classes)) {
            return false;
        }
        let input = Input::new(text).earliest(true);
        let result = self.dfa.try_search_fwd(&mut self.cache, &input);
        self.searched_bytes += text.len() + 1;
        let cache_bytes = self.cache.memory_usage();
        let build_steps = cache_bytes + self.searched_bytes.saturating_mul(nfa_states).min(cache_bytes * byte_classes);
        steps.spend(text.len() + build_steps.saturating_sub(self.build_steps));
        self.build_steps = self.build_steps.max(build_steps);
        match result {
            Ok(found) => found.is_some(),
            Err(_) if steps.spend(nfa_steps) => {
                PikeVM::new_from_nfa(nfa.clone()).is_ok_and(|vm| vm.is_match(&mut vm.create_cache(), input))
            }
            Err(_) => false,
        }
    }
}

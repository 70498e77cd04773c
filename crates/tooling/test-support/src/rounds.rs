//! The number of rounds and the seed of a test that is part of both the short run and `cargo xtask test --all`.

use std::hash::{BuildHasher, RandomState};
use test_artifacts::SHORT_RUN_VARIABLE;

/// Returns `few` in the short run of `cargo xtask test`, and otherwise `full`.
pub fn rounds<T>(few: T, full: T) -> T {
    if std::env::var_os(SHORT_RUN_VARIABLE).is_some() { few } else { full }
}

/// Returns a fixed seed in the short run, and otherwise a new one. The test must print it.
#[must_use]
pub fn seed() -> u64 {
    rounds(1, RandomState::new().hash_one(()))
}

//! The number of rounds and the seed of a test that is part of both the short run and `cargo xtask test --all`.

use std::hash::{BuildHasher, RandomState};
use test_artifacts::SHORT_RUN_VARIABLE;

/// Returns `few` in the short run of `cargo xtask test`, and otherwise `full`.
pub fn rounds<T>(few: T, full: T) -> T {
    if std::env::var_os(SHORT_RUN_VARIABLE).is_some() { few } else { full }
}

/// Returns the seed of the run, which xtask passes to proptest too. Without xtask, it is a new one.
///
/// # Panics
/// If `PROPTEST_RNG_SEED` is not a number.
pub fn seed() -> u64 {
    let seed = match std::env::var("PROPTEST_RNG_SEED") {
        Ok(text) => text.parse().expect("PROPTEST_RNG_SEED must be a number"),
        Err(_) => RandomState::new().hash_one(()),
    };
    eprintln!("the seed is {seed}; PROPTEST_RNG_SEED={seed} repeats it");
    seed
}

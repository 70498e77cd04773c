//! The program that `cargo xtask fuzz` builds and runs. libFuzzer supplies its `main` function.
#![no_main]

libfuzzer_sys::fuzz_target!(|input| { fuzz::engine::run(input) });

//! Fuzz targets for the parsers of untrusted input.
//!
//! `cargo xtask fuzz` runs them under libFuzzer, with coverage guidance. The tests of this crate run each of them
//! briefly, with random mutations of its seeds.

mod archives;
pub mod engine;
mod expressions;
mod layers;
mod market;
mod nbd;
mod relay;
mod requests;
mod rudp;
mod tunnel;

use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Separates the entries of a seed file, and the parts of an input that consists of several messages.
const SEPARATOR: &[u8] = b"\n%%\n";

/// The parsers of one format.
struct Target {
    name: &'static str,
    /// Returns inputs that are valid, or nearly so.
    seeds: fn() -> Vec<Vec<u8>>,
    /// Processes one input, and panics if it exposes a fault.
    run: fn(&[u8]),
}

/// Declares [`TARGETS`], and a test for each target.
macro_rules! targets {
    ($($name:ident: $seeds:expr, $run:expr;)*) => {
        const TARGETS: &[Target] = &[$(Target { name: stringify!($name), seeds: $seeds, run: $run }),*];

        #[cfg(test)]
        mod tests {
            use super::*;

            $(#[test]
            fn $name() {
                let seeds: fn() -> Vec<Vec<u8>> = $seeds;
                test_support::fuzz_bytes(seeds(), $run);
            })*
        }
    };
}

targets! {
    apply: || text_seeds(include_str!("../seeds/apply.txt")), requests::apply;
    archives: archives::seeds, archives::run;
    cel: expressions::seeds, expressions::run;
    json: || text_seeds(include_str!("../seeds/json.txt")), requests::json;
    layers: layers::seeds, layers::run;
    market: market::seeds, market::run;
    nbd: nbd::seeds, nbd::run;
    patches: || text_seeds(include_str!("../seeds/patches.txt")), requests::patches;
    paths: || text_seeds(include_str!("../seeds/paths.txt")), requests::paths;
    protobuf: requests::protobuf_seeds, requests::protobuf;
    relay: || text_seeds(include_str!("../seeds/relay.txt")), relay::run;
    rudp: rudp::seeds, rudp::run;
    selectors: || text_seeds(include_str!("../seeds/selectors.txt")), requests::selectors;
    tunnel: tunnel::seeds, tunnel::run;
    yaml: || text_seeds(include_str!("../seeds/yaml.txt")), requests::yaml;
}

/// Returns the entries of a seed file.
fn text_seeds(file: &str) -> Vec<Vec<u8>> {
    split(file.trim_end().as_bytes()).into_iter().map(<[u8]>::to_vec).collect()
}

/// Splits `input` at each [`SEPARATOR`]. The result has at least one part.
fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    // Most inputs have few newlines, and unoptimised code compares bytes much faster than slices.
    let mut index = 0;
    while index < input.len() {
        if input[index] == SEPARATOR[0] && input[index..].starts_with(SEPARATOR) {
            parts.push(&input[..index]);
            input = &input[index + SEPARATOR.len()..];
            index = 0;
        } else {
            index += 1;
        }
    }
    parts.push(input);
    parts
}

/// Creates a temporary directory, in memory if possible, because some targets fsync their files.
fn scratch_directory() -> TempDir {
    let mut builder = tempfile::Builder::new();
    builder.prefix("socialweb-fuzz-");
    builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir()).expect("a temporary directory can be created")
}

/// Creates a runtime whose timers expire as soon as all of its tasks are idle.
fn paused_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime starts")
}

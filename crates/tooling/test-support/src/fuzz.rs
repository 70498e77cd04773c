//! A mutation fuzzer for parsers of untrusted input. It detects panics and hangs, and needs no instrumentation, so it
//! runs as part of the normal tests.
//!
//! Runs are reproducible. `FUZZ_SEED` overrides the seed of the test run, and `FUZZ_SECONDS` replaces the fixed
//! number of inputs with a duration.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The number of mutated inputs in the short run, whose inputs must not depend on the speed of the host.
const SHORT_RUN_MUTATIONS: usize = 100;
/// The number of mutated inputs in any other run without `FUZZ_SECONDS`.
const FULL_RUN_MUTATIONS: usize = 2000;
/// The time after which one input counts as a hang. It allows for a debug build on a slow machine.
const INPUT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a mutated input. It is large enough to expose quadratic behaviour.
const MAX_INPUT_BYTES: usize = 64 << 10;
/// Separates the entries of a text corpus.
const SEPARATOR: &str = "\n%%\n";

/// Calls `target` with each corpus entry, then with mutated entries.
///
/// # Panics
/// If `target` panics or times out. The message contains the input.
pub fn fuzz(corpus: &str, target: fn(&[u8])) {
    let entries = corpus.trim_end().split(SEPARATOR).map(|entry| entry.as_bytes().to_vec()).collect();
    fuzz_bytes(entries, target);
}

/// Like [`fuzz`], for a binary corpus.
///
/// # Panics
/// See [`fuzz`].
pub fn fuzz_bytes(corpus: Vec<Vec<u8>>, target: fn(&[u8])) {
    let read_env = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let limit = match read_env("FUZZ_SECONDS") {
        Some(seconds) => Limit::Time(Duration::from_secs(seconds)),
        None => Limit::Inputs(corpus.len() + crate::rounds(SHORT_RUN_MUTATIONS, FULL_RUN_MUTATIONS)),
    };
    let seed = read_env("FUZZ_SEED").unwrap_or_else(crate::seed);
    run(corpus, seed, limit, INPUT_TIMEOUT, target);
}

/// When a fuzzer stops.
#[derive(Clone, Copy)]
enum Limit {
    Inputs(usize),
    Time(Duration),
}

impl Limit {
    fn is_reached(self, input_count: usize, elapsed: Duration) -> bool {
        match self {
            Self::Inputs(max_count) => input_count >= max_count,
            Self::Time(duration) => elapsed >= duration,
        }
    }
}

fn run(corpus: Vec<Vec<u8>>, seed: u64, limit: Limit, input_timeout: Duration, target: fn(&[u8])) {
    let current_input = Arc::new(Mutex::new(Vec::new()));
    let (progress_sender, progress_receiver) = mpsc::channel();
    // A separate thread lets this one detect a hang. It also has the same stack size as the server's threads.
    let worker = std::thread::spawn({
        let current_input = current_input.clone();
        move || {
            let start_time = Instant::now();
            for (input_count, input) in Inputs::new(corpus, seed).enumerate() {
                if limit.is_reached(input_count, start_time.elapsed()) {
                    break;
                }
                current_input.lock().clone_from(&input);
                target(&input);
                let _ = progress_sender.send(());
            }
        }
    });
    let error = loop {
        if let Err(error) = progress_receiver.recv_timeout(input_timeout) {
            break error;
        }
    };
    let failure = match error {
        RecvTimeoutError::Timeout => "took too long",
        RecvTimeoutError::Disconnected if worker.join().is_ok() => return,
        RecvTimeoutError::Disconnected => "caused a panic",
    };
    let input = current_input.lock();
    panic!("seed {seed}: this input of {} bytes {failure}:\n{}", input.len(), input.escape_ascii());
}

/// An endless iterator that yields the corpus and then mutations of it.
struct Inputs {
    corpus: Vec<Vec<u8>>,
    /// Tokens to insert: the corpus's words and punctuation, and some edge cases.
    dictionary: Vec<Vec<u8>>,
    next_entry: usize,
    random: Random,
}

impl Inputs {
    fn new(corpus: Vec<Vec<u8>>, seed: u64) -> Self {
        let mut dictionary: Vec<Vec<u8>> = corpus
            .iter()
            .flat_map(|entry| entry.chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric()))
            .map(<[u8]>::to_vec)
            .collect();
        dictionary
            .extend(["-1", "9223372036854775808", "1e999", "\u{0}", "\u{e9}", "\u{1f600}"].map(|token| token.into()));
        dictionary.sort_unstable();
        dictionary.dedup();
        Self { corpus, dictionary, next_entry: 0, random: Random(seed) }
    }

    /// Applies one mutation at a random range of up to 64 bytes: deletes it, truncates the input there, flips a bit,
    /// inserts a token, repeats the range, or replaces it with the end of a corpus entry.
    fn mutate(&mut self, input: &mut Vec<u8>) {
        let from = self.random.below(input.len() + 1);
        let to = from + self.random.below((input.len() - from).min(64) + 1);
        match self.random.below(7) {
            0 => drop(input.drain(from..to)),
            1 => input.truncate(from),
            2 => {
                if let Some(byte) = input.get_mut(from) {
                    *byte ^= 1 << self.random.below(8);
                }
            }
            3 | 4 => {
                let token = self.dictionary[self.random.below(self.dictionary.len())].clone();
                let end = if self.random.below(2) == 0 { from } else { to };
                input.splice(from..end, token);
            }
            5 => {
                // Repetition produces deep nesting and long lists.
                let repetitions = 1 << self.random.below(14);
                let repeated = input[from..to].repeat(repetitions.min(MAX_INPUT_BYTES / (to - from).max(1)));
                input.splice(from..to, repeated);
            }
            _ => {
                let other_entry = &self.corpus[self.random.below(self.corpus.len())];
                let start = self.random.below(other_entry.len() + 1);
                input.splice(from..to, other_entry[start..].iter().copied());
            }
        }
        input.truncate(MAX_INPUT_BYTES);
    }
}

impl Iterator for Inputs {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(entry) = self.corpus.get(self.next_entry) {
            self.next_entry += 1;
            return Some(entry.clone());
        }
        let mut input = self.corpus[self.random.below(self.corpus.len())].clone();
        for _ in 0..=self.random.below(5) {
            self.mutate(&mut input);
        }
        Some(input)
    }
}

/// The SplitMix64 pseudorandom number generator.
struct Random(u64);

impl Random {
    /// Returns a number in `0..end`.
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fuzzes a target that must fail, and returns the fuzzer's panic message.
    fn failure_message(target: fn(&[u8]), input_timeout: Duration) -> String {
        let corpus = vec![b"key: [value, 1]".to_vec(), b"other".to_vec()];
        let fuzzer = std::thread::spawn(move || run(corpus, 1, Limit::Inputs(1_000_000), input_timeout, target));
        *fuzzer
            .join()
            .expect_err("the fuzzer finds a failing input")
            .downcast::<String>()
            .expect("the panic payload is a string")
    }

    #[test]
    fn finds_panics() {
        let message = failure_message(|input| assert!(!input.windows(2).any(|pair| pair == b"[[")), INPUT_TIMEOUT);
        assert!(message.contains("caused a panic") && message.contains("[["), "{message}");
    }

    #[test]
    fn finds_hangs() {
        let target = |input: &[u8]| {
            if input.len() > 1000 {
                std::thread::sleep(Duration::from_secs(60))
            }
        };
        let message = failure_message(target, Duration::from_millis(500));
        assert!(message.contains("took too long"), "{message}");
    }

    #[test]
    fn the_same_seed_makes_the_same_inputs() {
        let inputs = || Inputs::new(vec![b"a: 1".to_vec(), b"b".to_vec()], 7).take(1000).collect::<Vec<_>>();
        assert_eq!(inputs(), inputs());
        assert!(inputs().iter().all(|input| input.len() <= MAX_INPUT_BYTES));
    }
}

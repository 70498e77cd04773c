//! A fuzzer for what reads text or bytes from outside: it changes a kept corpus at random and looks for
//! panics and for inputs that take too long. Plain Rust, so that every test run does some of it.
//!
//! A run is repeatable: the seed is fixed unless `FUZZ_SEED` says otherwise. `FUZZ_SECONDS` lets it run
//! longer than the moment that an ordinary test run has for it.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a fuzzer runs without `FUZZ_SECONDS`.
const ORDINARY: Duration = Duration::from_secs(2);
/// How long one input may take: far more than any honest one on a slow machine without optimisations.
const SLOW: Duration = Duration::from_secs(10);
/// Longest input that is made. What grows with its square shows at this length.
const MAX_BYTES: usize = 64 << 10;
/// Where one entry of a corpus ends and the next begins.
const SEPARATOR: &str = "\n%%\n";

/// Calls `target` with each entry of a corpus, then with changed ones until the time is over.
///
/// # Panics
/// When `target` panics, or takes too long for one input, with that input.
pub fn fuzz(corpus: &str, target: fn(&[u8])) {
    let entries = corpus.trim_end().split(SEPARATOR).map(|entry| entry.as_bytes().to_vec()).collect();
    fuzz_bytes(entries, target);
}

/// [`fuzz`] for a corpus that is no text.
///
/// # Panics
/// As [`fuzz`].
pub fn fuzz_bytes(corpus: Vec<Vec<u8>>, target: fn(&[u8])) {
    let variable = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let time = variable("FUZZ_SECONDS").map_or(ORDINARY, Duration::from_secs);
    let seed = variable("FUZZ_SEED").unwrap_or(1);
    run(corpus, seed, time, SLOW, target);
}

fn run(corpus: Vec<Vec<u8>>, seed: u64, time: Duration, slow: Duration, target: fn(&[u8])) {
    let current = Arc::new(Mutex::new(Vec::new()));
    let (done, progress) = mpsc::channel();
    // A thread of its own, because an input may never come to an end; its stack is as large as a server's.
    let worker = std::thread::spawn({
        let current = current.clone();
        move || {
            let end = Instant::now() + time;
            let mut inputs = Inputs::new(corpus, seed);
            while let Some(input) = inputs.next().filter(|_| Instant::now() < end) {
                current.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&input);
                target(&input);
                let _ = done.send(());
            }
        }
    });
    let ended = loop {
        if let Err(ended) = progress.recv_timeout(slow) {
            break ended;
        }
    };
    let why = match ended {
        RecvTimeoutError::Timeout => "took too long",
        RecvTimeoutError::Disconnected if worker.join().is_ok() => return,
        RecvTimeoutError::Disconnected => "made it panic",
    };
    let input = current.lock().unwrap_or_else(PoisonError::into_inner);
    panic!("seed {seed}: this input of {} bytes {why}:\n{}", input.len(), input.escape_ascii());
}

/// The corpus, then changed entries without end.
struct Inputs {
    corpus: Vec<Vec<u8>>,
    /// Parts of the corpus between its punctuation, and the punctuation.
    words: Vec<Vec<u8>>,
    given: usize,
    random: Random,
}

impl Inputs {
    fn new(corpus: Vec<Vec<u8>>, seed: u64) -> Self {
        let mut words: Vec<Vec<u8>> = corpus
            .iter()
            .flat_map(|entry| entry.chunk_by(|a, b| a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric()))
            .map(<[u8]>::to_vec)
            .collect();
        words.extend(["-1", "9223372036854775808", "1e999", "\u{0}", "\u{e9}", "\u{1f600}"].map(|w| w.into()));
        words.sort_unstable();
        words.dedup();
        Self { corpus, words, given: 0, random: Random(seed) }
    }

    fn change(&mut self, input: &mut Vec<u8>) {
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
                let word = self.words[self.random.below(self.words.len())].clone();
                let end = if self.random.below(2) == 0 { from } else { to };
                input.splice(from..end, word);
            }
            5 => {
                // Much of the same: deep nesting, long lists.
                let times = 1 << self.random.below(14);
                let repeated = input[from..to].repeat(times.min(MAX_BYTES / (to - from).max(1)));
                input.splice(from..to, repeated);
            }
            _ => {
                let other = &self.corpus[self.random.below(self.corpus.len())];
                let start = self.random.below(other.len() + 1);
                input.splice(from..to, other[start..].iter().copied());
            }
        }
        input.truncate(MAX_BYTES);
    }
}

impl Iterator for Inputs {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(entry) = self.corpus.get(self.given) {
            self.given += 1;
            return Some(entry.clone());
        }
        let mut input = self.corpus[self.random.below(self.corpus.len())].clone();
        for _ in 0..=self.random.below(5) {
            self.change(&mut input);
        }
        Some(input)
    }
}

/// SplitMix64.
struct Random(u64);

impl Random {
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
    //! That it finds what is there to be found.

    use super::*;

    fn message(target: fn(&[u8]), slow: Duration) -> String {
        let corpus = vec![b"key: [value, 1]".to_vec(), b"other".to_vec()];
        let run = std::thread::spawn(move || run(corpus, 1, Duration::from_secs(60), slow, target));
        *run.join().expect_err("it finds something").downcast::<String>().expect("a message")
    }

    #[test]
    fn finds_panics() {
        let found = message(|input| assert!(!input.windows(2).any(|pair| pair == b"[[")), SLOW);
        assert!(found.contains("made it panic") && found.contains("[["), "{found}");
    }

    #[test]
    fn finds_what_does_not_end() {
        let target = |input: &[u8]| {
            if input.len() > 1000 {
                std::thread::sleep(Duration::from_secs(60))
            }
        };
        let found = message(target, Duration::from_millis(500));
        assert!(found.contains("took too long"), "{found}");
    }

    #[test]
    fn the_same_seed_makes_the_same_inputs() {
        let inputs = || Inputs::new(vec![b"a: 1".to_vec(), b"b".to_vec()], 7).take(1000).collect::<Vec<_>>();
        assert_eq!(inputs(), inputs());
        assert!(inputs().iter().all(|input| input.len() <= MAX_BYTES));
    }
}

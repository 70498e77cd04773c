//! Connects the targets to libFuzzer. The environment selects what the program does:
//!
//! | Variable | Effect |
//! | --- | --- |
//! | `FUZZ_EXPORT` | Writes `NAME/corpus/` and `NAME/dictionary` into this directory for each target, and prints the names |
//! | `FUZZ_TARGET` | Runs this target |
//! | `FUZZ_LAST_INPUT` | Writes each input to this file first, because libFuzzer cannot save it after a stack overflow |

use crate::{TARGETS, Target};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::LazyLock;
use std::{env, io};

/// The limit of allocated memory. Unlike libFuzzer's limit of resident memory, it also counts untouched pages.
const MAX_DATA_BYTES: u64 = 1 << 30;
/// The stack size of the server's threads.
const MAX_STACK_BYTES: u64 = 2 << 20;
/// The lengths of the words in a dictionary. libFuzzer ignores longer ones.
const WORD_BYTES: std::ops::RangeInclusive<usize> = 2..=64;

struct Session {
    target: &'static Target,
    last_input: Option<File>,
}

/// Processes one input from libFuzzer.
///
/// # Panics
/// If the input exposes a fault, or the environment is invalid.
pub fn run(input: &[u8]) {
    static SESSION: LazyLock<Option<Session>> = LazyLock::new(start);
    let Some(Session { target, last_input }) = &*SESSION else { return };
    if let Some(file) = last_input {
        file.write_all_at(input, 0).and_then(|()| file.set_len(input.len() as u64)).expect("the input can be saved");
    }
    (target.run)(input);
}

fn start() -> Option<Session> {
    if let Some(directory) = env::var_os("FUZZ_EXPORT") {
        for target in TARGETS {
            export(target, &Path::new(&directory).join(target.name)).expect("FUZZ_EXPORT is writable");
            println!("{}", target.name);
        }
        return None;
    }
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|target| target.name == name).expect("FUZZ_TARGET names a target");
    let last_input = env::var_os("FUZZ_LAST_INPUT").map(File::create).transpose().expect("FUZZ_LAST_INPUT is writable");
    for (resource, bytes) in [(Resource::Data, MAX_DATA_BYTES), (Resource::Stack, MAX_STACK_BYTES)] {
        setrlimit(resource, Rlimit { current: Some(bytes), ..getrlimit(resource) }).expect("a limit can be lowered");
    }
    Some(Session { target, last_input })
}

/// Adds the seeds to the target's corpus, and writes their words as a dictionary.
fn export(target: &Target, directory: &Path) -> io::Result<()> {
    let corpus = directory.join("corpus");
    fs::create_dir_all(&corpus)?;
    let seeds = (target.seeds)();
    for (index, seed) in seeds.iter().enumerate() {
        fs::write(corpus.join(format!("seed-{index}")), seed)?;
    }
    let words = seeds.iter().flat_map(|seed| seed.split(|byte| !byte.is_ascii_alphanumeric()));
    let words: BTreeSet<_> = words.filter(|word| WORD_BYTES.contains(&word.len())).collect();
    let lines: String = words.iter().map(|word| format!("\"{}\"\n", word.escape_ascii())).collect();
    // The limits of integers are not in the seeds, and libFuzzer rejects an empty dictionary.
    let numbers = ["2147483647", "4294967295", "9223372036854775807", "-9223372036854775808", "18446744073709551615"];
    fs::write(directory.join("dictionary"), lines + &numbers.map(|number| format!("\"{number}\"\n")).concat())
}

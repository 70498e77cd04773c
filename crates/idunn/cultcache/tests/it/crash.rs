//! Kills a writing process at random moments and checks what it left behind.
//!
//! `CULTCACHE_CRASH_ROUNDS` sets the number of kills.

use crate::records::{Counter, file_names, state_file};
use cultcache::{File, Options};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const FILE_VARIABLE: &str = "CULTCACHE_CRASH_FILE";
const ROUNDS_VARIABLE: &str = "CULTCACHE_CRASH_ROUNDS";
/// Records that every change sets to the same number.
const ATOMIC_KEYS: [&str; 3] = ["a", "b", "c"];

/// Entry point of the child process: increments a counter until killed, printing each committed value. Does nothing in
/// a normal test run, where the environment variable is unset.
#[test]
fn writer_process() {
    let Ok(path) = std::env::var(FILE_VARIABLE) else { return };
    let file = File::new(path, Options::default());
    let mut snapshot = file.read().unwrap();
    loop {
        let number = snapshot.get::<Counter>("a").unwrap().map_or(0, |count| count.number) + 1;
        let mut change = snapshot.change();
        for key in ATOMIC_KEYS {
            // Vary the file's size from one commit to the next.
            let padding = ".".repeat(usize::try_from(number * 37 % 5000).unwrap());
            change.put(key, &Counter { number, padding }).unwrap();
        }
        snapshot = file.commit(change).unwrap();
        // Use a single write call, so that a kill cannot leave a partial line.
        std::io::stdout().write_all(format!("\nstored {number}\n").as_bytes()).unwrap();
    }
}

#[test]
fn killed_writer_leaves_either_the_old_or_the_new_contents() {
    let rounds = std::env::var(ROUNDS_VARIABLE).map_or(test_support::rounds(40, 200), |rounds| rounds.parse().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    let mut total_commits = 0;
    for round in 0..rounds {
        // The prime multiplier spreads the kills evenly over the 1.5 ms after an acknowledged commit.
        let acknowledged = run_and_kill(&file, round % 4, Duration::from_micros(u64::from(round) * 7919 % 1500));
        let counters = file.read().unwrap().list::<Counter>();
        assert!(counters.unreadable.is_empty());
        let numbers: Vec<_> = counters.records.values().map(|count| count.number).collect();
        assert!(
            numbers.len() == ATOMIC_KEYS.len() && numbers.iter().all(|number| *number == numbers[0]),
            "{numbers:?}"
        );
        assert!(
            (acknowledged..=acknowledged + 1).contains(&numbers[0]),
            "{acknowledged} was acknowledged, {} is there",
            numbers[0]
        );
        file.read_previous().unwrap();
        assert!(
            file_names(&directory).len() <= 5,
            "temporary files should not accumulate: {:?}",
            file_names(&directory)
        );
        total_commits = numbers[0];
    }
    assert!(total_commits >= u64::from(rounds));
}

/// Starts and kills a writer. Returns the last value that it acknowledged.
fn run_and_kill(file: &File, commits_to_skip: u32, delay: Duration) -> u64 {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "crash::writer_process", "--nocapture", "--test-threads=1"])
        .env(FILE_VARIABLE, file.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut acknowledged, mut commits_seen) = (0, 0);
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let Some(number) = line.unwrap().strip_prefix("stored ").map(|number| number.parse().unwrap()) else {
            continue;
        };
        (acknowledged, commits_seen) = (number, commits_seen + 1);
        if commits_seen == commits_to_skip + 1 {
            // Busy-wait for precision, because the time of the kill is the test's input.
            let kill_at = Instant::now() + delay;
            while Instant::now() < kill_at {
                std::hint::spin_loop();
            }
            child.kill().unwrap();
        }
    }
    let status = child.wait().unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9), "the writer should die from SIGKILL");
    acknowledged
}

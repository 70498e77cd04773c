//! Kills a writing process at random times and verifies the recovered store.
//!
//! `STORE_CRASH_ROUNDS` sets the number of kills, and `STORE_CRASH_SEED` sets the random seed.

use bytes::Bytes;
use futures_util::StreamExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::{Change, Commit, Embedded, KeyRange, Op, RangeOptions, Revision, Store, Txn, WatchItem, embedded};

const DIRECTORY_VAR: &str = "STORE_CRASH_DIRECTORY";
const SEED_VAR: &str = "STORE_CRASH_SEED";
const ROUNDS_VAR: &str = "STORE_CRASH_ROUNDS";
/// Number of stores tested in parallel, because a round mostly waits for the disk.
const STORES: u64 = 4;
/// Number of writer tasks per process.
const WRITERS: u64 = 4;
/// Number of keys that each transaction sets to the same value, to check atomicity.
const ATOMIC_KEYS: u64 = 3;
/// The line that the child prints before it opens the store.
const OPENING: &str = "opening";
/// Number of kills during store creation.
const CREATION_ROUNDS: u32 = 40;
/// Number of keys per writer that are put or deleted at random.
const RANDOM_KEYS: u64 = 40;

/// Small limits, so that kills interrupt the removal of old revisions (trimming) and the copy that shrinks the data
/// file.
fn options() -> embedded::Options {
    embedded::Options {
        history_revisions: 300,
        history_bytes: 200 << 10,
        trim_step: 16,
        // The idle timeout, after which the store shrinks its file.
        quiet: Duration::from_millis(1),
        quiet_cache_bytes: 0,
        shrink_min_bytes: 0,
        shrink_ratio: 1,
        cache_bytes: 1 << 20,
        ..embedded::Options::default()
    }
}

fn atomic_key(writer: u64, number: u64) -> String {
    format!("atomic/{writer}/{number}")
}

/// Entry point of the child process: writes until killed and prints each acknowledged transaction. Does nothing in a
/// normal test run, where the environment variable is unset.
#[test]
fn writer_process() {
    let Ok(directory) = std::env::var(DIRECTORY_VAR) else { return };
    let seed: u64 = std::env::var(SEED_VAR).unwrap().parse().unwrap();
    println!("\n{OPENING}");
    let store = Arc::new(Embedded::open(directory, options()).unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        // Sometimes start idle, which triggers trimming and shrinking.
        if seed.is_multiple_of(3) {
            tokio::time::sleep(Duration::from_millis(seed % 16)).await;
        }
        let writers = (0..WRITERS).map(|writer| tokio::spawn(write(store.clone(), writer, seed)));
        futures_util::future::join_all(writers.collect::<Vec<_>>()).await;
    });
}

async fn write(store: Arc<Embedded>, writer: u64, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed ^ writer);
    loop {
        let token: u64 = rng.random();
        let value = Bytes::from(vec![b'.'; rng.random_range(0..3000)]);
        let token_value = Bytes::from(format!("{token}"));
        let mut ops: Vec<_> = (0..ATOMIC_KEYS)
            .map(|number| Op::Put { key: atomic_key(writer, number).into(), value: token_value.clone() })
            .collect();
        let random_key = format!("random/{writer}/{}", rng.random_range(0..RANDOM_KEYS));
        ops.push(match rng.random_range(0..4) {
            0 => Op::DeleteRange { range: KeyRange::prefix(random_key) },
            1 => Op::Delete { key: random_key.into() },
            _ => Op::Put { key: random_key.into(), value },
        });
        let Ok(Commit::Done { revision }) = store.commit(Txn { conditions: vec![], ops }).await else {
            panic!("the store failed without a kill")
        };
        // Use a single write call, so that a kill cannot leave a partial line.
        let line = format!("\nacknowledged {writer} {revision} {token}\n");
        std::io::stdout().write_all(line.as_bytes()).unwrap();
        if rng.random_range(0..20) == 0 {
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..4))).await;
        }
    }
}

/// A transaction that the child reported as committed. `token` is the random value that it wrote to its atomic keys.
struct Acknowledged {
    revision: u64,
    token: u64,
}

fn start_writer(directory: &Path, rng: &mut StdRng) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "crash::writer_process", "--nocapture", "--test-threads=1"])
        .env(DIRECTORY_VAR, directory)
        .env(SEED_VAR, rng.random::<u64>().to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Starts the child process and kills it at a random moment. Returns the newest acknowledged transaction of each writer
/// task, and the total number of acknowledged transactions.
fn run_and_kill(directory: &Path, rng: &mut StdRng) -> (BTreeMap<u64, Acknowledged>, usize) {
    let mut child = start_writer(directory, rng);
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (kill_after_count, kill_delay) = (rng.random_range(0..60), Duration::from_micros(rng.random_range(0..4000)));
    // Some kills come while the child is still opening the store.
    let kill_early = rng.random_range(0..10) == 0;
    if kill_early {
        kill_after(&mut child, Duration::from_micros(rng.random_range(0..20_000)));
    }
    let mut last_acknowledged = BTreeMap::new();
    let (mut count, mut killed) = (0, kill_early);
    for line in lines {
        let line = line.unwrap();
        let mut words = line.split(' ');
        if words.next() != Some("acknowledged") {
            continue;
        }
        let mut number = || words.next().unwrap().parse::<u64>().unwrap();
        let (writer, revision, token) = (number(), number(), number());
        last_acknowledged.insert(writer, Acknowledged { revision, token });
        count += 1;
        if count > kill_after_count && !killed {
            kill_after(&mut child, kill_delay);
            killed = true;
        }
    }
    let mut stderr = String::new();
    std::io::Read::read_to_string(child.stderr.as_mut().unwrap(), &mut stderr).unwrap();
    let status = child.wait().unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9), "not killed by us: {stderr}");
    (last_acknowledged, count)
}

/// Busy-waits for precision, because the time of the kill is the test's input.
fn kill_after(child: &mut Child, delay: Duration) {
    let end = Instant::now() + delay;
    while Instant::now() < end {
        std::thread::yield_now();
    }
    child.kill().unwrap();
}

async fn verify(store: &Embedded, last_acknowledged: &BTreeMap<u64, Acknowledged>, previous_revision: Revision) {
    let revision = store.revision();
    assert!(revision >= previous_revision, "revisions went back from {previous_revision} to {revision}");
    let range = store.range(&KeyRange::prefix("atomic/"), RangeOptions::default()).await.unwrap();
    let entries: BTreeMap<_, _> = range.entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
    for writer in 0..WRITERS {
        let find = |number| entries.get(atomic_key(writer, number).as_bytes());
        let first = find(0);
        for number in 1..ATOMIC_KEYS {
            let other = find(number).map(|entry| (&entry.value, entry.modified));
            assert_eq!(other, first.map(|entry| (&entry.value, entry.modified)), "writer {writer}: a torn transaction");
        }
        let Some(acknowledged) = last_acknowledged.get(&writer) else { continue };
        let entry = first.unwrap_or_else(|| panic!("writer {writer}: an acknowledged write is gone"));
        // One transaction that was not acknowledged may have followed.
        if entry.modified.0 == acknowledged.revision {
            assert_eq!(entry.value, acknowledged.token.to_string(), "writer {writer}: a wrong value");
        } else {
            assert!(entry.modified.0 > acknowledged.revision, "writer {writer}: an acknowledged write is lost");
            let acknowledged_at = Some(Revision(acknowledged.revision));
            let entry = store.get(atomic_key(writer, 0).as_bytes(), acknowledged_at).await.unwrap().unwrap();
            assert_eq!(entry.value, acknowledged.token.to_string(), "writer {writer}: a wrong value");
        }
    }
    verify_history(store, revision).await;
}

/// Checks that the retained history has no gaps, and that replaying it produces the live state.
async fn verify_history(store: &Embedded, revision: Revision) {
    let mut at = store.compacted();
    let all_keys = KeyRange::prefix(Bytes::new());
    let oldest = store.range(&all_keys, RangeOptions { at: Some(at), limit: None }).await.unwrap();
    let mut state: BTreeMap<_, _> = oldest.entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
    let mut watch = store.watch(&all_keys, at).await.unwrap();
    // The first progress notification marks the end of the replay.
    while let WatchItem::Changes { revision, changes } = watch.next().await.unwrap().unwrap() {
        assert_eq!(revision.0, at.0 + 1, "a revision is missing");
        at = revision;
        for change in changes {
            assert_eq!(change.previous(), state.get(change.key()));
            match change {
                Change::Put { entry, .. } => state.insert(entry.key.clone(), entry),
                Change::Delete { previous } => state.remove(&previous.key),
            };
        }
    }
    assert_eq!(at, revision);
    let live = store.range(&all_keys, RangeOptions::default()).await.unwrap();
    assert!(live.entries.iter().eq(state.values()), "history does not lead to the live state");
}

fn seed() -> u64 {
    std::env::var(SEED_VAR).map_or_else(|_| test_support::seed(), |seed| seed.parse().unwrap())
}

#[test]
fn store_opens_after_a_kill_during_creation() {
    let seed = seed();
    let mut rng = StdRng::seed_from_u64(seed);
    for round in 0..CREATION_ROUNDS {
        let directory = tempfile::tempdir().unwrap();
        let mut child = start_writer(directory.path(), &mut rng);
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == OPENING), "the child exited before opening the store");
        kill_after(&mut child, Duration::from_micros(rng.random_range(0..10_000)));
        child.wait().unwrap();
        Embedded::open(directory.path(), options())
            .unwrap_or_else(|error| panic!("{SEED_VAR}={seed}, round {round}: cannot open: {error}"));
    }
}

#[test]
fn acknowledged_writes_survive_kills() {
    let rounds: u64 = std::env::var(ROUNDS_VAR).map_or(test_support::rounds(24, 200), |rounds| rounds.parse().unwrap());
    let seed = seed();
    println!("{SEED_VAR}={seed} {ROUNDS_VAR}={rounds}");
    let acknowledged: usize = std::thread::scope(|scope| {
        let stores = (0..STORES).map(|store| {
            let rounds = rounds / STORES + u64::from(store < rounds % STORES);
            scope.spawn(move || kill_writers(seed.wrapping_add(store), rounds))
        });
        let stores: Vec<_> = stores.collect();
        stores.into_iter().map(|store| store.join().unwrap()).sum()
    });
    assert!(acknowledged as u64 > rounds, "too few transactions were acknowledged");
}

/// Runs `rounds` kill-and-verify cycles on one store. Returns the number of acknowledged transactions.
fn kill_writers(seed: u64, rounds: u64) -> usize {
    let mut rng = StdRng::seed_from_u64(seed);
    let directory = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (mut revision, mut acknowledged, mut slowest_open) = (Revision(0), 0, Duration::ZERO);
    for round in 0..rounds {
        let (last_acknowledged, count) = run_and_kill(directory.path(), &mut rng);
        acknowledged += count;
        let start = Instant::now();
        // Disable the history limits, so that no compaction runs during verification.
        let unbounded = embedded::Options { history_revisions: u64::MAX, history_bytes: u64::MAX, ..options() };
        let store = Embedded::open(directory.path(), unbounded)
            .unwrap_or_else(|error| panic!("seed {seed}, round {round}: cannot open: {error}"));
        slowest_open = slowest_open.max(start.elapsed());
        runtime.block_on(verify(&store, &last_acknowledged, revision));
        revision = store.revision();
    }
    println!("{rounds} kills, {acknowledged} acknowledged transactions, slowest opening {slowest_open:?}");
    acknowledged
}

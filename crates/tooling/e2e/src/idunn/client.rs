//! A client that continuously writes and reads, and records every acknowledged write.

use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest allowed write pause during a deployment. It is generous, to tolerate a busy host.
const MAX_WRITE_PAUSE: Duration = Duration::from_secs(30);

/// Sends an HTTP request and returns the status and body.
pub(super) fn http(address: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let length = body.len();
    write!(
        connection,
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    let (_, body) = response.split_once("\r\n\r\n").ok_or(ErrorKind::UnexpectedEof)?;
    Ok((status.ok_or(ErrorKind::InvalidData)?, body.to_owned()))
}

/// Statistics since the last call of [`Client::take_stats`].
#[derive(Clone, Debug, Default)]
pub(super) struct Stats {
    /// Writes that were acknowledged.
    pub(super) written: u32,
    /// Writes that the service rejected with 503.
    pub(super) refused: u32,
    /// Reads that returned the written value.
    pub(super) read: u32,
    /// The longest time between two acknowledged writes.
    pub(super) pause: Duration,
    /// All other responses and errors.
    pub(super) failures: Vec<String>,
}

#[derive(Debug)]
struct Shared {
    stop: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    stats: Stats,
    last: Instant,
    acknowledged: BTreeMap<usize, String>,
}

/// A running client. Dropping it stops its threads.
#[derive(Debug)]
pub(super) struct Client {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Client {
    /// Starts a writer and a reader thread. Each sleeps for `pause` between requests.
    pub(super) fn start(address: SocketAddr, pause: Duration) -> Self {
        let state = State { stats: Stats::default(), last: Instant::now(), acknowledged: BTreeMap::new() };
        let shared = Arc::new(Shared { stop: AtomicBool::new(false), state: Mutex::new(state) });
        let operations: [fn(&Shared, SocketAddr, usize); 2] = [write_entry, read_entry];
        let threads = operations.map(|operation| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                for round in 0.. {
                    if shared.stop.load(Ordering::Relaxed) {
                        return;
                    }
                    operation(&shared, address, round);
                    std::thread::sleep(pause);
                }
            })
        });
        Self { shared, threads: threads.into() }
    }

    /// Returns and resets the statistics.
    pub(super) fn take_stats(&self) -> Stats {
        let mut state = self.shared.state();
        // Include the current pause.
        let waited = state.last.elapsed();
        let mut stats = std::mem::take(&mut state.stats);
        stats.pause = stats.pause.max(waited);
        stats
    }

    /// Checks that no write was lost and no request failed since the last reset. Returns a summary.
    pub(super) fn check_no_loss(&self, journal: &Path) -> Result<String> {
        // Wait for one more write, to show that the service still accepts them.
        let mut all = self.take_stats();
        until("another write", WAIT_TIMEOUT, || {
            let more = self.take_stats();
            all.written += more.written;
            all.refused += more.refused;
            all.read += more.read;
            all.pause = all.pause.max(more.pause);
            all.failures.extend(more.failures);
            Ok(more.written > 0)
        })?;
        let Stats { written, refused, read, pause, failures } = all;
        ensure!(failures.is_empty(), "the client saw {} failures, first {}", failures.len(), failures[0]);
        ensure!(pause < MAX_WRITE_PAUSE, "nothing could be written for {pause:?}");
        self.verify(journal)?;
        Ok(format!(
            "the client: {written} writes acknowledged and kept, {read} reads, no failure; {refused} writes refused with \
             \"try again\", the longest wait {:.2} s",
            pause.as_secs_f32()
        ))
    }

    /// Checks every acknowledged write against the journal, and returns their number.
    pub(super) fn verify(&self, journal: &Path) -> Result<usize> {
        let acknowledged = self.shared.state().acknowledged.clone();
        let journal = fs::read_to_string(journal)?;
        let lines: Vec<&str> = journal.lines().collect();
        for (number, entry) in &acknowledged {
            let found = number.checked_sub(1).and_then(|index| lines.get(index));
            ensure!(found == Some(&entry.as_str()), "entry {number} was acknowledged as {entry:?} and is {found:?}");
        }
        Ok(acknowledged.len())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has already printed its message.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn write_entry(shared: &Shared, address: SocketAddr, round: usize) {
    let entry = format!("entry of round {round}");
    let answer = http(address, "POST", "/entries", &entry);
    let mut state = shared.state();
    match answer {
        Ok((201, number)) if number.trim().parse::<usize>().is_ok() => {
            state.stats.written += 1;
            state.stats.pause = state.stats.pause.max(state.last.elapsed());
            state.last = Instant::now();
            state.acknowledged.insert(number.trim().parse().unwrap_or_default(), entry);
        }
        Ok((503, text)) if !text.contains("nginx") => state.stats.refused += 1,
        other => state.stats.failures.push(format!("write: {other:?}")),
    }
}

fn read_entry(shared: &Shared, address: SocketAddr, round: usize) {
    let wanted = {
        let state = shared.state();
        let index = round % state.acknowledged.len().max(1);
        state.acknowledged.iter().nth(index).map(|(number, entry)| (*number, entry.clone()))
    };
    let Some((number, entry)) = wanted else { return };
    let answer = http(address, "GET", &format!("/entries/{number}"), "");
    let mut state = shared.state();
    match answer {
        Ok((200, text)) if text.trim_end() == entry => state.stats.read += 1,
        other => state.stats.failures.push(format!("read of {number}, which is {entry:?}: {other:?}")),
    }
}

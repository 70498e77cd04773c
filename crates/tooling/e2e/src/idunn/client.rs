//! A client of `ledger`, the example service that appends entries to a journal. The client continuously writes and
//! reads, and records every acknowledged write.

use crate::wait::{WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest allowed time between two acknowledged writes during a deployment. It allows for a busy host.
const MAX_WRITE_GAP: Duration = Duration::from_secs(30);

/// Sends an HTTP request and returns the status and body.
pub(super) fn http_request(address: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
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
    /// The number of writes that were acknowledged.
    pub(super) writes: u32,
    /// The number of writes that the service rejected with 503.
    pub(super) rejected_writes: u32,
    /// The number of reads that returned the written value.
    pub(super) reads: u32,
    /// The longest time between two acknowledged writes.
    pub(super) longest_write_gap: Duration,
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
    last_write_at: Instant,
    /// The text of each acknowledged entry, by its one-based line number in the journal.
    acknowledged: BTreeMap<usize, String>,
}

/// A running client. Dropping it stops its threads.
#[derive(Debug)]
pub(super) struct Client {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Client {
    /// Starts a writer and a reader thread. Each sleeps for `request_interval` between requests.
    pub(super) fn start(address: SocketAddr, request_interval: Duration) -> Self {
        let state = State { stats: Stats::default(), last_write_at: Instant::now(), acknowledged: BTreeMap::new() };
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
                    std::thread::sleep(request_interval);
                }
            })
        });
        Self { shared, threads: threads.into() }
    }

    /// Returns and resets the statistics.
    pub(super) fn take_stats(&self) -> Stats {
        let mut state = self.shared.state();
        // Include the time since the last write.
        let since_last_write = state.last_write_at.elapsed();
        let mut stats = std::mem::take(&mut state.stats);
        stats.longest_write_gap = stats.longest_write_gap.max(since_last_write);
        stats
    }

    /// Checks that no write was lost and no request failed since the last reset. Returns a summary.
    pub(super) fn check_no_loss(&self, journal: &Path) -> Result<String> {
        // Wait for one more write, to show that the service still accepts them.
        let mut total = self.take_stats();
        until("another write", WAIT_TIMEOUT, || {
            let latest = self.take_stats();
            total.writes += latest.writes;
            total.rejected_writes += latest.rejected_writes;
            total.reads += latest.reads;
            total.longest_write_gap = total.longest_write_gap.max(latest.longest_write_gap);
            total.failures.extend(latest.failures);
            Ok(latest.writes > 0)
        })?;
        let Stats { writes, rejected_writes, reads, longest_write_gap, failures } = total;
        ensure!(failures.is_empty(), "the client saw {} failures, first {}", failures.len(), failures[0]);
        ensure!(longest_write_gap < MAX_WRITE_GAP, "nothing could be written for {longest_write_gap:?}");
        self.verify_journal(journal)?;
        Ok(format!(
            "client: {writes} writes acknowledged and stored, {reads} reads, no failure; {rejected_writes} \
             writes rejected with 503, longest gap between writes {:.2} s",
            longest_write_gap.as_secs_f32()
        ))
    }

    /// Checks every acknowledged write against the journal, and returns their number.
    pub(super) fn verify_journal(&self, journal: &Path) -> Result<usize> {
        let acknowledged = self.shared.state().acknowledged.clone();
        let journal = fs::read_to_string(journal)?;
        let lines: Vec<&str> = journal.lines().collect();
        for (number, entry) in &acknowledged {
            let stored = number.checked_sub(1).and_then(|index| lines.get(index));
            ensure!(stored == Some(&entry.as_str()), "entry {number} was acknowledged as {entry:?} and is {stored:?}");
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
        self.state.lock()
    }
}

fn write_entry(shared: &Shared, address: SocketAddr, round: usize) {
    let entry = format!("entry of round {round}");
    let response = http_request(address, "POST", "/entries", &entry);
    let mut state = shared.state();
    match response {
        Ok((201, number)) if number.trim().parse::<usize>().is_ok() => {
            state.stats.writes += 1;
            state.stats.longest_write_gap = state.stats.longest_write_gap.max(state.last_write_at.elapsed());
            state.last_write_at = Instant::now();
            state.acknowledged.insert(number.trim().parse().unwrap_or_default(), entry);
        }
        // A 503 from the service asks the client to retry. A 503 from nginx is an outage.
        Ok((503, text)) if !text.contains("nginx") => state.stats.rejected_writes += 1,
        other => state.stats.failures.push(format!("write: {other:?}")),
    }
}

fn read_entry(shared: &Shared, address: SocketAddr, round: usize) {
    let selected = {
        let state = shared.state();
        let index = round % state.acknowledged.len().max(1);
        state.acknowledged.iter().nth(index).map(|(number, entry)| (*number, entry.clone()))
    };
    let Some((number, entry)) = selected else { return };
    let response = http_request(address, "GET", &format!("/entries/{number}"), "");
    let mut state = shared.state();
    match response {
        Ok((200, text)) if text.trim_end() == entry => state.stats.reads += 1,
        other => state.stats.failures.push(format!("read of {number}, which is {entry:?}: {other:?}")),
    }
}

//! A client that writes and reads without end, and remembers what it was promised.

use crate::wait::{PATIENCE, until};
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

/// Longest that one request may take.
const ANSWER: Duration = Duration::from_secs(60);

/// Longest that writes may be refused while a new release takes over. Far more than it takes, because only a failing
/// story or a very busy host uses it up.
const MOST_REFUSAL: Duration = Duration::from_secs(30);

/// One HTTP request: the status and the body.
pub(super) fn http(address: SocketAddr, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(ANSWER))?;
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

/// What happened since somebody asked last.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    /// Writes that were acknowledged.
    pub(super) written: u32,
    /// Writes that were refused with "try again".
    pub(super) refused: u32,
    /// Reads that brought what was written.
    pub(super) read: u32,
    /// The longest time between two acknowledged writes.
    pub(super) pause: Duration,
    /// Everything else that came.
    pub(super) failures: Vec<String>,
}

#[derive(Debug)]
struct Shared {
    end: AtomicBool,
    memory: Mutex<Memory>,
}

#[derive(Debug)]
struct Memory {
    seen: Seen,
    last: Instant,
    acknowledged: BTreeMap<usize, String>,
}

/// The client; it ends when this is dropped.
#[derive(Debug)]
pub(super) struct Client {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Client {
    /// Starts it. It pauses between requests of one kind, so that the host has time for others.
    pub(super) fn start(address: SocketAddr, pause: Duration) -> Self {
        let memory = Memory { seen: Seen::default(), last: Instant::now(), acknowledged: BTreeMap::new() };
        let shared = Arc::new(Shared { end: AtomicBool::new(false), memory: Mutex::new(memory) });
        let acts: [fn(&Shared, SocketAddr, usize); 2] = [write_entry, read_entry];
        let threads = acts.map(|act| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                for round in 0.. {
                    if shared.end.load(Ordering::Relaxed) {
                        return;
                    }
                    act(&shared, address, round);
                    std::thread::sleep(pause);
                }
            })
        });
        Self { shared, threads: threads.into() }
    }

    /// What happened since this was called last.
    pub(super) fn seen(&self) -> Seen {
        let mut memory = self.shared.memory();
        // A pause that still lasts counts too.
        let waited = memory.last.elapsed();
        let mut seen = std::mem::take(&mut memory.seen);
        seen.pause = seen.pause.max(waited);
        seen
    }

    /// Makes sure that it lost nothing and saw no failure since it was asked last, and tells in words what it did.
    pub(super) fn unharmed(&self, journal: &Path) -> Result<String> {
        // It goes on writing before it is asked.
        let mut all = self.seen();
        until("another write", PATIENCE, || {
            let more = self.seen();
            all.written += more.written;
            all.refused += more.refused;
            all.read += more.read;
            all.pause = all.pause.max(more.pause);
            all.failures.extend(more.failures);
            Ok(more.written > 0)
        })?;
        let Seen { written, refused, read, pause, failures } = all;
        ensure!(failures.is_empty(), "the client saw {} failures, first {}", failures.len(), failures[0]);
        ensure!(pause < MOST_REFUSAL, "nothing could be written for {pause:?}");
        self.verify(journal)?;
        Ok(format!(
            "the client: {written} writes acknowledged and kept, {read} reads, no failure; {refused} writes refused with \
             \"try again\", the longest wait {:.2} s",
            pause.as_secs_f32()
        ))
    }

    /// Compares every acknowledged write with the journal, and says how many there are.
    pub(super) fn verify(&self, journal: &Path) -> Result<usize> {
        let acknowledged = self.shared.memory().acknowledged.clone();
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
        self.shared.end.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // One that panicked has said so.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn write_entry(shared: &Shared, address: SocketAddr, round: usize) {
    let entry = format!("entry of round {round}");
    let answer = http(address, "POST", "/entries", &entry);
    let mut memory = shared.memory();
    match answer {
        Ok((201, number)) if number.trim().parse::<usize>().is_ok() => {
            memory.seen.written += 1;
            memory.seen.pause = memory.seen.pause.max(memory.last.elapsed());
            memory.last = Instant::now();
            memory.acknowledged.insert(number.trim().parse().unwrap_or_default(), entry);
        }
        Ok((503, text)) if !text.contains("nginx") => memory.seen.refused += 1,
        other => memory.seen.failures.push(format!("write: {other:?}")),
    }
}

fn read_entry(shared: &Shared, address: SocketAddr, round: usize) {
    let wanted = {
        let memory = shared.memory();
        let index = round % memory.acknowledged.len().max(1);
        memory.acknowledged.iter().nth(index).map(|(number, entry)| (*number, entry.clone()))
    };
    let Some((number, entry)) = wanted else { return };
    let answer = http(address, "GET", &format!("/entries/{number}"), "");
    let mut memory = shared.memory();
    match answer {
        Ok((200, text)) if text.trim_end() == entry => memory.seen.read += 1,
        other => memory.seen.failures.push(format!("read of {number}, which is {entry:?}: {other:?}")),
    }
}

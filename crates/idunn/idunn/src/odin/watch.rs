//! Asks processes what they are, and providers outside of Idunn whether they are there: all at once, and not all the time.

use super::correlation::{Heard, Incarnation, Observations, Outside};
use crate::together::each;
use idunn_runtime::{Challenge, Digest, ask, ask_over, unix_millis};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long one may take to answer. Who is ready on this host answers in a few milliseconds.
const ANSWER: Duration = Duration::from_secs(1);

/// After this, nobody else is asked, so that many who do not answer do not add up.
const ALL: Duration = Duration::from_secs(2);

/// Who was asked so recently is usually not asked again.
const MOMENT: Duration = Duration::from_secs(2);

/// How many are asked at once.
const AT_ONCE: usize = 16;

/// The longest first line of an HTTP response.
const MOST_LINE: usize = 256;

/// Whoever asks, and what they remember of the answers.
#[derive(Debug)]
pub struct Watch {
    memory: Mutex<Memory>,
    /// How long an answer stands for the next.
    moment: Duration,
}

impl Default for Watch {
    fn default() -> Self {
        Self::new(MOMENT)
    }
}

#[derive(Debug, Default)]
struct Memory {
    /// The answers of processes, by the digests of their activations.
    heard: BTreeMap<Digest, (Instant, Result<Heard, String>)>,
    /// The highest sequence number that each start of a process has proved. What is lost here is only that: the question
    /// itself keeps old answers out.
    sequences: BTreeMap<Digest, u64>,
    reached: BTreeMap<Outside, (Instant, Result<(), String>)>,
}

impl Watch {
    /// Asks nobody again who was asked less than a `moment` ago.
    #[must_use]
    pub fn new(moment: Duration) -> Self {
        Self { memory: Mutex::default(), moment }
    }

    /// Asks the processes of those of all incarnations that are `involved`, and looks at the providers `outside`. Those
    /// without an address are asked where `reach` leads to.
    pub fn observe(
        &self,
        all: &[Incarnation],
        involved: &[&Incarnation],
        outside: &BTreeSet<&Outside>,
        reach: &(dyn Fn(&Incarnation) -> Result<UnixStream, String> + Sync),
    ) -> Observations {
        let mut seen = self.remembered(all);
        let begin = Instant::now();
        let in_time = || {
            let late = begin.elapsed() >= ALL;
            if late { Err("too many others did not answer in time".to_owned()) } else { Ok(()) }
        };
        let mut processes = Vec::new();
        for one in involved {
            let unasked = activation(one).filter(|activation| !seen.heard.contains_key(activation));
            processes.extend(unasked.map(|activation| (*one, activation)));
        }
        // Nothing is locked meanwhile, so who is slow holds up only those that depend on it.
        let heard = each(&processes, AT_ONCE, |(one, activation)| {
            let after = self.memory().sequences.get(activation).copied().unwrap_or_default();
            in_time().and_then(|()| hear(one, after, reach))
        });
        let unknown: Vec<&&Outside> = outside.iter().filter(|one| !seen.reached.contains_key(one)).collect();
        let reached = each(&unknown, AT_ONCE, |one| in_time().and_then(|()| look(one).map_err(|why| why.to_string())));
        let mut memory = self.memory();
        for ((one, activation), heard) in processes.into_iter().zip(heard) {
            if let Some(proved) = heard.as_ref().ok().filter(|heard| one.is_proved_by(heard, unix_millis())) {
                let highest = memory.sequences.entry(activation).or_default();
                *highest = proved.presence.sequence.max(*highest);
            }
            memory.heard.insert(activation, (begin, heard.clone()));
            seen.heard.insert(activation, heard);
        }
        for (one, reached) in unknown.into_iter().zip(reached) {
            memory.reached.insert((*one).clone(), (begin, reached.clone()));
            seen.reached.insert((*one).clone(), reached);
        }
        seen
    }

    /// What was found out a moment ago. The rest is forgotten.
    fn remembered(&self, all: &[Incarnation]) -> Observations {
        let mut memory = self.memory();
        let known: BTreeSet<Digest> = all.iter().filter_map(activation).collect();
        memory.sequences.retain(|activation, _| known.contains(activation));
        memory.heard.retain(|activation, (asked, _)| known.contains(activation) && asked.elapsed() < self.moment);
        memory.reached.retain(|_, (asked, _)| asked.elapsed() < self.moment);
        Observations {
            heard: memory.heard.iter().map(|(activation, (_, heard))| (*activation, heard.clone())).collect(),
            reached: memory.reached.iter().map(|(outside, (_, reached))| (outside.clone(), reached.clone())).collect(),
        }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        // Every change under the lock is whole.
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn activation(one: &Incarnation) -> Option<Digest> {
    one.activation.as_ref().map(idunn_runtime::Activation::digest)
}

fn hear(
    one: &Incarnation,
    after_sequence: u64,
    reach: &dyn Fn(&Incarnation) -> Result<UnixStream, String>,
) -> Result<Heard, String> {
    let challenge = Challenge::new("odin", unix_millis()).map_err(|error| error.to_string())?;
    let target = &one.expected.target;
    let presence = match &one.expected.route {
        Some(route) => ask(&route.candidate_endpoint, target, &challenge, ANSWER),
        None => ask_over(reach(one)?, target, &challenge, ANSWER),
    };
    let presence = presence.map_err(|error| runtime::error_chain(&error))?;
    Ok(Heard { presence, challenge, after_sequence })
}

/// A provider outside of Idunn is ready when it tells its health, or takes a connection if it has no path for that.
fn look(outside: &Outside) -> io::Result<()> {
    let strange = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let address = outside.endpoint.split_once("://").and_then(|(_, address)| address.parse::<SocketAddr>().ok());
    let address = address.ok_or_else(|| strange(format!("{} is no address", outside.endpoint)))?;
    let end = Instant::now() + ANSWER;
    let mut stream = TcpStream::connect_timeout(&address, ANSWER)?;
    let Some(path) = &outside.health_path else { return Ok(()) };
    stream.set_write_timeout(Some(ANSWER))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut line = Vec::new();
    while !line.contains(&b'\n') && line.len() < MOST_LINE {
        let left = end.saturating_duration_since(Instant::now());
        stream.set_read_timeout(Some(left).filter(|left| !left.is_zero()).or(Some(Duration::from_millis(1))))?;
        let mut piece = [0; MOST_LINE];
        match stream.read(&mut piece)? {
            0 => break,
            count => line.extend(&piece[..count]),
        }
    }
    let line = String::from_utf8_lossy(&line);
    let line = line.lines().next().unwrap_or_default();
    let well = line.starts_with("HTTP/") && line.split(' ').nth(1).is_some_and(|status| status.starts_with('2'));
    if well { Ok(()) } else { Err(strange(format!("{path} answers {line:?}"))) }
}

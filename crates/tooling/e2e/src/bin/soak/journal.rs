//! Records the steps of a run and its first failure, and decides how long a step may be retried.

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use std::fmt::{self, Display};
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a step may take without a fault. It covers the replacement of a rented node, on a busy host.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);
/// How often the journal gets the error of a step that is still being retried.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// An observation that no later one can correct, such as a lost write. [`Journal::retry`] does not retry it.
#[derive(Debug)]
pub(crate) struct Violation(pub(crate) String);

impl Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Violation {}

pub(crate) struct Journal {
    started_at: Instant,
    state: Mutex<State>,
}

struct State {
    file: File,
    active_faults: u32,
    last_fault_ended_at: Instant,
    failure: Option<String>,
}

impl Journal {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let file = File::create(path).with_context(|| format!("cannot create {}", path.display()))?;
        let now = Instant::now();
        let state = State { file, active_faults: 0, last_fault_ended_at: now, failure: None };
        Ok(Self { started_at: now, state: Mutex::new(state) })
    }

    /// Appends a line, with the time of day as in the servers' logs.
    pub(crate) fn record(&self, actor: &str, event: impl Display) {
        let time = jiff::Timestamp::now().strftime("%H:%M:%S%.3f");
        let line = format!("{time} {:>5} s {actor:<9} {event}\n", self.started_at.elapsed().as_secs());
        self.state.lock().file.write_all(line.as_bytes()).expect("the journal is writable");
    }

    /// Keeps the first error of the run. It ends every later [`Self::retry`].
    pub(crate) fn report(&self, actor: &str, result: Result<()>) {
        let Err(error) = result else { return };
        if self.failure().is_none() {
            self.record(actor, format!("FAILED: {error:#}"));
            self.state.lock().failure.get_or_insert(format!("{actor}: {error:#}"));
        }
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    /// Runs `fault`. No step times out meanwhile.
    pub(crate) fn during_fault<T>(&self, fault: impl FnOnce() -> T) -> T {
        self.state.lock().active_faults += 1;
        let result = fault();
        let mut state = self.state.lock();
        state.active_faults -= 1;
        state.last_fault_ended_at = Instant::now();
        result
    }

    /// Whether the system had recovered from its last fault at `start`, and has had none since.
    pub(crate) fn is_undisturbed_since(&self, start: Instant) -> bool {
        let state = self.state.lock();
        state.active_faults == 0 && state.last_fault_ended_at + RECOVERY_TIMEOUT < start
    }

    /// Whether a fault has been active at any time since `start`.
    pub(crate) fn has_had_fault_since(&self, start: Instant) -> bool {
        let state = self.state.lock();
        state.active_faults > 0 || state.last_fault_ended_at >= start
    }

    /// Repeats `attempt` until it succeeds. Fails after a [`Violation`], or after [`RECOVERY_TIMEOUT`] without a fault.
    pub(crate) fn retry<T>(&self, goal: impl Display, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let started_at = Instant::now();
        let mut reported_at = started_at;
        loop {
            if self.failure().is_some() {
                bail!("the run has failed");
            }
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) if error.is::<Violation>() => return Err(error.context(goal.to_string())),
                Err(error) => error,
            };
            if reported_at.elapsed() > REPORT_INTERVAL {
                self.record("waiting", format!("to {goal}: {error:#}"));
                reported_at = Instant::now();
            }
            let state = self.state.lock();
            let undisturbed_for = started_at.max(state.last_fault_ended_at).elapsed();
            if state.active_faults == 0 && undisturbed_for > RECOVERY_TIMEOUT {
                return Err(error.context(format!("cannot {goal} after {RECOVERY_TIMEOUT:?} without a fault")));
            }
            drop(state);
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

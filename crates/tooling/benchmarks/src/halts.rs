//! Moments in which the host of a virtual machine does not let one of its processors run.
//!
//! Hosts give a machine only so much time in each tenth of a second, and take what its disks cost out of that. One that
//! is busy is halted again and again, for several milliseconds, whatever it does: no matter of the server's.

use anyhow::{Context, Result, ensure};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How often a processor is seen to run: seldom enough that it makes no difference to others.
const LOOK: Duration = Duration::from_millis(2);
/// A processor that was not seen for so long was halted: nothing that runs on it goes before who looks.
const HALT: Duration = Duration::from_millis(4);

/// From when to when.
pub(crate) type Halt = (Instant, Instant);

/// Looks after all processors.
pub(crate) struct Watch {
    ended: Arc<AtomicBool>,
    processors: Vec<JoinHandle<Result<Vec<Halt>>>>,
}

impl Watch {
    pub(crate) fn start() -> Result<Self> {
        let ended = Arc::<AtomicBool>::default();
        let number = std::thread::available_parallelism()?.get();
        let watch = |processor| {
            let ended = ended.clone();
            std::thread::spawn(move || look(processor, &ended))
        };
        Ok(Self { processors: (0..number).map(watch).collect(), ended })
    }

    /// Ends it, and tells what it saw.
    ///
    /// # Errors
    /// When this process may not go before the others.
    pub(crate) fn stop(self) -> Result<Vec<Halt>> {
        self.ended.store(true, Ordering::Relaxed);
        let mut halts = Vec::new();
        for processor in self.processors {
            halts.extend(processor.join().map_err(|_| anyhow::anyhow!("who looked after a processor panicked"))??);
        }
        halts.sort_unstable();
        Ok(halts)
    }
}

fn look(processor: usize, ended: &AtomicBool) -> Result<Vec<Halt>> {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    change("taskset", &["--cpu-list", "--pid", &processor.to_string(), &thread])?;
    change("chrt", &["--fifo", "--pid", "1", &thread])?;
    let (mut halts, mut last) = (Vec::new(), Instant::now());
    while !ended.load(Ordering::Relaxed) {
        std::thread::sleep(LOOK);
        let now = Instant::now();
        if now - last >= HALT {
            halts.push((last, now));
        }
        last = now;
    }
    Ok(halts)
}

/// Changes how a thread is scheduled.
fn change(program: &str, arguments: &[&str]) -> Result<()> {
    let changed = Command::new(program).args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).status();
    ensure!(changed.with_context(|| format!("{program} cannot be started"))?.success(), "{program} is refused");
    Ok(())
}

//! The right to write, of which there is one: the writer thread has it, or a caller while nobody else writes.

use super::book::Book;
use super::journal::Journal;
use super::shared::Shared;
use super::step::{Group, Request};
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Mutex;
use tokio::task::block_in_place;

/// Where the pen lies.
pub(super) struct Desk {
    pub(super) pen: Mutex<Pen>,
}

/// Who holds it writes.
pub(super) struct Pen {
    pub(super) book: Book,
    /// Whether the last step left history that is to be given up.
    pub(super) giving_up: bool,
    /// Whether there was a write since the writer thread last looked.
    pub(super) written: bool,
    /// How many requests the last step had.
    pub(super) crowd: usize,
    /// How long the last step took that a caller did.
    pace: Duration,
    /// A caller's step that failed. Nothing is written before the writer thread has settled it.
    pub(super) failed: Option<Failed>,
    /// Whether a step is under way: if nobody is at it, somebody panicked.
    pub(super) torn: bool,
}

/// A step of which only the file can tell what became of it.
pub(super) struct Failed {
    pub(super) requests: Vec<Request>,
    pub(super) group: Group,
    pub(super) cause: redb::Error,
}

impl Desk {
    pub(super) fn new(journal: Journal) -> Self {
        let pen = Pen {
            book: Book::new(journal),
            giving_up: false,
            written: true,
            crowd: 0,
            pace: Duration::ZERO,
            failed: None,
            torn: false,
        };
        Self { pen: Mutex::new(pen) }
    }

    /// Does a request in the caller's thread if nobody else writes, which spares handing it to the writer thread and
    /// the answer back. Gives it back otherwise.
    pub(super) fn write_at_once(&self, shared: &Shared, request: Request) -> Result<(), Request> {
        if !matches!(Handle::try_current().map(|handle| handle.runtime_flavor()), Ok(RuntimeFlavor::MultiThread)) {
            return Err(request);
        }
        let Ok(mut pen) = self.pen.try_lock() else { return Err(request) };
        let pen = &mut *pen;
        // After a crowd comes another, which is written faster together.
        if pen.crowd > 1 || pen.failed.is_some() || pen.torn {
            return Err(request);
        }
        let Some(file) = shared.file().ok().filter(|file| file.is_whole()) else { return Err(request) };
        // What the journal does not take waits for the device for longer.
        if !pen.book.takes(&file, shared, std::slice::from_ref(&request)).unwrap_or(false) {
            return Err(request);
        }
        let (requests, mut group) = (vec![request], Group::default());
        pen.torn = true;
        let book = &mut pen.book;
        let mut step = || book.note(&file, shared, &requests, &mut group);
        let begin = Instant::now();
        // On a quick device the thread is back before another could have taken over what else it has to do.
        let written = if pen.pace < shared.options.quick_step { step() } else { block_in_place(step) };
        pen.pace = begin.elapsed();
        pen.torn = false;
        drop(file);
        // The writer thread looks after what is left to do when nobody writes any more.
        let mut call = !std::mem::replace(&mut pen.written, true);
        match written {
            Ok(()) => group.conclude(shared, requests),
            Err(cause) => {
                pen.failed = Some(Failed { requests, group, cause });
                call = true;
            }
        }
        if call {
            shared.bell.notify_one();
        }
        Ok(())
    }
}

//! The writer thread: does what waits, in groups, and what is to be done while nothing does.

use super::clerk::{self, Filing};
use super::file::{Directory, store_error};
use super::pen::{Desk, Failed, Pen};
use super::recovery;
use super::schema::State;
use super::shared::Shared;
use super::shrink::Shrinker;
use super::step::{Group, Mode, Request};
use crate::watch::ChangeLog;
use crate::{Error, Revision};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) struct Writer {
    shared: Arc<Shared>,
    directory: Directory,
    desk: Arc<Desk>,
    requests: mpsc::Receiver<Request>,
    shrinker: Shrinker,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        directory: Directory,
        desk: Arc<Desk>,
        requests: mpsc::Receiver<Request>,
    ) -> Self {
        Self { shared, directory, desk, requests, shrinker: Shrinker::default() }
    }

    /// Works until every sender is gone and the queue is empty.
    pub(super) fn run(mut self) {
        let shared = self.shared.clone();
        let clerk = std::thread::Builder::new().name("store-clerk".into()).spawn(move || clerk::run(&shared));
        match (&tokio::runtime::Builder::new_current_thread().enable_time().build(), &clerk) {
            (Ok(runtime), Ok(_)) => {
                // The directory is locked until nobody writes any more.
                if std::panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(self.serve()))).is_err() {
                    tracing::error!("the store's writer thread panicked; the store closes");
                }
            }
            (Err(cause), _) | (_, Err(cause)) => {
                tracing::error!(%cause, "the store cannot write: no thread or no timer for it");
            }
        }
        {
            // Nobody writes any more, also if this thread left the pen in the middle of something.
            let mut pen = self.desk.pen.blocking_lock();
            (pen.torn, pen.failed) = (true, None);
        }
        self.shared.cabinet.close();
        if clerk.is_ok_and(|clerk| clerk.join().is_err()) {
            tracing::error!("the store's clerk panicked");
        }
        self.shared.close();
    }

    async fn serve(&mut self) {
        let mut group = Vec::new();
        let limit = self.shared.options.group_transactions.max(1);
        let desk = self.desk.clone();
        let mut rest = self.shared.options.quiet;
        loop {
            let called = async {
                tokio::select! {
                    biased;
                    count = self.requests.recv_many(&mut group, limit) => Some(count),
                    () = self.shared.bell.notified() => None,
                }
            };
            let called = timeout(rest, called).await;
            let pen = &mut *desk.pen.lock().await;
            if pen.torn {
                tracing::error!("a write panicked; the store closes, and what was written is read when it is opened");
                return;
            }
            if let Some(failed) = pen.failed.take() {
                self.settle(pen, failed).await;
            }
            if let Some(cause) = self.shared.cabinet.take_failure()
                && let Err(cause) = self.recover(pen, cause, Group::default()).await
            {
                tracing::warn!(%cause, "the store's file had to be opened again");
            }
            rest = self.shared.options.quiet;
            match called {
                Ok(Some(0)) => {
                    self.synchronise(pen).await;
                    return;
                }
                Ok(Some(_)) => {
                    pen.written = true;
                    self.handle(pen, std::mem::take(&mut group)).await;
                }
                Ok(None) => {}
                // Callers wrote meanwhile.
                Err(_) if std::mem::take(&mut pen.written) => {}
                Err(_) => {
                    // An idle store has no timer running.
                    rest = Duration::MAX;
                    if self.synchronise(pen).await {
                        self.shrink();
                        self.rest(pen);
                    }
                    // Who reads first will never write.
                    if self.shared.file().is_err() {
                        rest = self.shared.options.quiet;
                    }
                }
            }
        }
    }

    /// Makes the data file durable, so that nothing needs the journal. Answers whether it is.
    async fn synchronise(&mut self, pen: &mut Pen) -> bool {
        match self.commit(pen, &[], Mode::Lasting).await {
            Ok(_) => true,
            Err(cause) => {
                tracing::warn!(%cause, "cannot synchronise the store's file; its journal has what is missing");
                false
            }
        }
    }

    fn shrink(&mut self) {
        let _filing = self.shared.cabinet.open();
        let requests = &self.requests;
        let interrupted = || !requests.is_empty() || requests.is_closed();
        match self.shrinker.run(&self.shared, &self.directory, interrupted) {
            Ok(()) => {}
            Err(cause) => tracing::warn!(%cause, "cannot shrink the store's file; trying again when it has grown"),
        }
    }

    /// Gives memory back while nobody writes: what was cached and remembered of the last changes.
    fn rest(&mut self, pen: &mut Pen) {
        self.shared.hub.release();
        let mut filing = self.shared.cabinet.open();
        self.shared.recent.familiar.clear();
        let options = &self.shared.options;
        let cached = self.shared.file().map_or(0, |file| file.moved_bytes());
        if cached <= options.quiet_cache_bytes as u64 {
            return;
        }
        match self.shared.reopen_unused(|| self.directory.open_data(options)) {
            Ok(true) => {
                filing.cached = None;
                tracing::debug!("emptied the store's cache");
            }
            // Someone is reading: another time.
            Ok(false) => {
                pen.written = true;
                self.shared.bell.notify_one();
            }
            Err(cause) => tracing::error!(%cause, "the store's file cannot be opened again; trying at the next write"),
        }
    }

    /// Does what is asked and answers.
    async fn handle(&mut self, pen: &mut Pen, requests: Vec<Request>) {
        pen.crowd = requests.len();
        let done = self.commit(pen, &requests, Mode::Ordinary).await;
        self.answer(pen, requests, done).await;
    }

    /// Finds out what became of a caller's step, and answers.
    async fn settle(&mut self, pen: &mut Pen, failed: Failed) {
        let Failed { requests, group, cause } = failed;
        let innocent = is_another_steps(&cause);
        match self.recover(pen, cause, group).await {
            Err(_) if innocent => self.handle(pen, requests).await,
            done => self.answer(pen, requests, done).await,
        }
    }

    async fn answer(&mut self, pen: &mut Pen, requests: Vec<Request>, done: Result<Group, Error>) {
        match done {
            Ok(group) => group.conclude(&self.shared, requests),
            Err(why) => self.refuse(pen, requests, why).await,
        }
    }

    /// Answers requests of which nothing was applied. Without room, gives up history, then tries one by one.
    async fn refuse(&mut self, pen: &mut Pen, requests: Vec<Request>, why: Error) {
        if why != Error::OutOfSpace {
            return requests.into_iter().for_each(|request| request.refuse(why.clone()));
        }
        self.give_up_history(pen).await;
        for request in requests {
            let alone = std::slice::from_ref(&request);
            let mut done = self.commit(pen, alone, Mode::Emergency).await;
            if matches!(done, Err(Error::OutOfSpace)) && request.is_deletion() {
                done = self.commit(pen, alone, Mode::Deletion).await;
            }
            match done {
                Ok(group) => group.conclude(&self.shared, [request]),
                Err(why) => request.refuse(why),
            }
        }
    }

    /// Applies requests and trims history in one durable step, of which nobody knows yet. An error means that nothing
    /// was applied, except after an I/O error that left the outcome unknown.
    async fn commit(&mut self, pen: &mut Pen, requests: &[Request], mode: Mode) -> Result<Group, Error> {
        let mut tried = false;
        loop {
            let file = match self.shared.file() {
                Ok(file) => file,
                // An earlier attempt to open the file failed; this one may succeed.
                Err(_) => self.reopen(pen).await.and_then(|_| self.shared.file())?,
            };
            // What goes to the journal first must find its blocks later, and what deletions need is left to them.
            let fits = match mode {
                Mode::Ordinary | Mode::Lasting => file.is_whole(),
                Mode::Emergency => {
                    let state = self.shared.read(|snapshot| Ok(snapshot.state)).await?;
                    file.is_whole() || file.has_reserve(state.content())
                }
                Mode::Deletion => true,
            };
            if !fits {
                return Err(Error::OutOfSpace);
            }
            let mut group = Group::default();
            pen.torn = true;
            let written = pen.book.write(&file, &self.shared, requests, mode, &mut group);
            pen.torn = false;
            drop(file);
            let cause = match written {
                Ok(giving_up) => {
                    pen.giving_up = giving_up;
                    return Ok(group);
                }
                Err(cause) => cause,
            };
            let innocent = is_another_steps(&cause);
            let outcome = self.recover(pen, cause, group).await;
            if outcome.is_ok() || !innocent || std::mem::replace(&mut tried, true) {
                return outcome;
            }
        }
    }

    /// Removes all history, in small steps that need little room: that which is left to deletions.
    async fn give_up_history(&mut self, pen: &mut Pen) {
        pen.giving_up = true;
        while pen.giving_up {
            if let Err(cause) = self.commit(pen, &[], Mode::Deletion).await {
                tracing::warn!(%cause, "the store cannot even give up history");
                return;
            }
        }
    }

    /// After an error the outcome of a step is whatever the file says when it is opened again.
    async fn recover(&mut self, pen: &mut Pen, cause: redb::Error, mut group: Group) -> Result<Group, Error> {
        let why = store_error("cannot write the data file", cause);
        tracing::debug!(%why, "a group of transactions failed; opening the store's file again");
        pen.giving_up = false;
        let state = self.reopen(pen).await.map_err(|cause| {
            tracing::error!(%cause, "the store's file cannot be opened again; trying at the next write");
            why.clone()
        })?;
        if group.last_revision.is_none_or(|last| state.revision < last) {
            return Err(why);
        }
        // What was committed was published when the file was opened again.
        group.events.clear();
        Ok(group)
    }

    /// Opens the file again, and publishes what turns out to be committed but was not published.
    async fn reopen(&mut self, pen: &mut Pen) -> Result<State, Error> {
        {
            let mut filing = self.shared.cabinet.open();
            if let Ok(old) = self.shared.file() {
                old.retire();
            }
            self.shared.replace(recovery::open(&self.directory, &self.shared.options, &mut pen.book.journal));
            // Whatever it was, it was about the old one.
            *filing = Filing::default();
            self.shared.cabinet.take_failure();
        }
        let caught_up = self.catch_up().await;
        if let Err(why) = &caught_up {
            if let Ok(unreadable) = self.shared.file() {
                unreadable.retire();
            }
            self.shared.replace(Err(why.clone()));
        }
        caught_up
    }

    async fn catch_up(&self) -> Result<State, Error> {
        let state = self.shared.read(|snapshot| Ok(snapshot.state)).await?;
        while self.shared.hub.revision().0 < state.revision {
            // Nothing is recent after the file was opened again.
            match self.shared.read_after(self.shared.hub.revision()).await {
                Ok(chunk) => self.shared.hub.publish(chunk.events, || ()),
                // There was no room for history.
                Err(Error::Compacted { .. }) => self.shared.hub.skip_to(Revision(state.revision)),
                Err(why) => return Err(why),
            }
        }
        self.shared.compact(state.compacted);
        Ok(state)
    }
}

/// Whether a step only met what another one had left: it was not tried, and may succeed.
fn is_another_steps(cause: &redb::Error) -> bool {
    matches!(cause, redb::Error::PreviousIo)
}

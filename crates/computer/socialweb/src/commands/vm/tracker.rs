//! Follows the state of one rental while a command waits for its VM or uses it.

use super::backend::Backend;
use super::stdio::note;
use crate::account_names::Handles;
use crate::remote::printable;
use anyhow::{Result, anyhow};
use market_protocol::requester::Step;
use rental_client::ssh::{Progress, describe_end};
use rental_client::{Phase, Rental};
use std::cell::RefCell;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// A wait fails when the backend has been failing for this time, which covers a restart of the gateway.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Tracker<'a> {
    backend: &'a dyn Backend,
    state: watch::Sender<State>,
    /// `None` if progress is not shown.
    progress: RefCell<Option<Progress>>,
    /// The handle of the winning bidder.
    handles: RefCell<Handles>,
}

struct State {
    rental: Rental,
    /// The last error of an outage that has lasted for [`OUTAGE_TIMEOUT`].
    outage: Option<String>,
}

impl<'a> Tracker<'a> {
    pub(super) fn new(backend: &'a dyn Backend, rental: Rental, progress: Option<Progress>) -> Self {
        Self {
            backend,
            state: watch::Sender::new(State { rental, outage: None }),
            progress: RefCell::new(progress),
            handles: RefCell::default(),
        }
    }

    /// Runs `work` while polling the backend. The other methods see changes only inside `work`.
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            output = work => output,
            never = self.poll() => match never {},
        }
    }

    pub(super) fn current(&self) -> Rental {
        self.state.borrow().rental.clone()
    }

    /// Shows progress until the VM is ready. Fails if the rental ends first.
    pub(super) async fn ready(&self) -> Result<Rental> {
        let show_and_check = |rental: &Rental| {
            // The error reports the end.
            let mut rental = rental.clone();
            rental.steps.retain(|transition| !matches!(transition.step, Step::Releasing | Step::Released));
            self.show_progress(&rental);
            rental.phase >= Phase::Ready
        };
        let rental = self.wait_for(show_and_check).await?;
        if rental.is_active() {
            return Ok(rental);
        }
        Err(anyhow!(self.backend.directory().annotate(&ended(&rental).to_string()).await))
    }

    /// Shows progress until the rental has ended.
    pub(super) async fn released(&self) -> Result<Rental> {
        self.wait_for(|rental| {
            self.show_progress(rental);
            rental.phase == Phase::Ended
        })
        .await
    }

    /// Waits until the rental begins to end, and returns the reason. An outage of the backend does not end this wait.
    pub(super) async fn end(&self) -> anyhow::Error {
        let _ = self.state.subscribe().wait_for(|state| !state.rental.is_active()).await;
        ended(&self.current())
    }

    /// Waits until `condition` holds. Fails after a long outage of the backend.
    pub(super) async fn wait_for(&self, condition: impl Fn(&Rental) -> bool) -> Result<Rental> {
        let mut changes = self.state.subscribe();
        let state = changes.wait_for(|state| condition(&state.rental) || state.outage.is_some()).await?;
        match &state.outage {
            Some(error) => Err(anyhow!("cannot get the state of VM {}: {error}", state.rental.name)),
            None => Ok(state.rental.clone()),
        }
    }

    fn show_progress(&self, rental: &Rental) {
        if let Some(progress) = self.progress.borrow_mut().as_mut() {
            progress.update(rental).iter().for_each(|line| note(&printable(&self.handles.borrow().annotate(line))));
        }
    }

    async fn poll(&self) -> Infallible {
        let mut failing_since = None;
        loop {
            let seen = self.current();
            if seen.phase == Phase::Ended {
                std::future::pending::<Infallible>().await;
            }
            match self.backend.poll(&seen).await {
                Ok(rental) => {
                    failing_since = None;
                    let is_progress_shown = self.progress.borrow().is_some();
                    if let Some(bidder) = &rental.bidder
                        && is_progress_shown
                        && rental.bidder != seen.bidder
                    {
                        self.handles.replace(self.backend.directory().handles_in(bidder.as_str()).await);
                    }
                    self.state.send_replace(State { rental, outage: None });
                }
                Err(error) => {
                    if failing_since.get_or_insert_with(Instant::now).elapsed() >= OUTAGE_TIMEOUT {
                        self.state.send_modify(|state| state.outage = Some(format!("{error:#}")));
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Returns the error for a rental that has ended or is ending.
fn ended(rental: &Rental) -> anyhow::Error {
    let name = &rental.name;
    let reason = describe_end(rental);
    if rental.receipt.is_some() {
        anyhow!("VM {name} has ended: {reason}")
    } else {
        anyhow!("VM {name} was not rented: {reason}")
    }
}

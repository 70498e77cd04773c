//! Runs the requester of a locked slot: applies the orders in the slot's files, and keeps its status file current.

use super::signalling::Answerer;
use super::slot::{Lock, Settings, Slot, Status};
use anyhow::{Result, ensure};
use market::Repository;
use rental::{Phase, Rental, Rentals, Request, SecretFile};
use requester_server::embedded_requester::{self, EmbeddedRequester};
use runtime::{BackoffOptions, Shutdown, TaskError, TaskPolicy, TaskSet};
use std::time::Duration;
use tokio::task::JoinHandle;

const ORDER_POLL_INTERVAL: Duration = Duration::from_millis(100);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Runner {
    lock: Lock,
    requester: EmbeddedRequester,
    shutdown: Shutdown,
    tasks: JoinHandle<Result<(), TaskError>>,
}

impl Runner {
    /// Starts the requester. With `request`, it also starts that rental and returns the result.
    pub(super) async fn start(
        slot: &Slot,
        lock: Lock,
        settings: &Settings,
        repository: Repository,
        request: Option<(Request, Vec<SecretFile>)>,
    ) -> Result<(Self, Option<Result<Rental, rental::Error>>)> {
        let network = &settings.network;
        let shutdown = Shutdown::new();
        let resolver = network.resolver()?;
        let options = embedded_requester::Options {
            resolver,
            relays: network.relays.clone(),
            jetstreams: network.jetstreams.clone(),
            bidders: Vec::new(),
            links: network.links.options()?,
        };
        let mut tasks = TaskSet::new(shutdown.clone());
        let requester = EmbeddedRequester::start(slot.directory(), repository.clone(), options, &mut tasks).await?;
        let rentals = requester.rentals.clone();
        rentals.contracts().network().set_stun_server(network.stun_server.clone());
        let rental = match request {
            // `Rentals` would explain a wrong password as an expired sign-in to the web console.
            Some((request, secrets)) => {
                Some(match repository.check_access(&market::scopes::required_of_requester()).await {
                    Ok(()) => rentals.request(&settings.did, request, secrets).await,
                    Err(error) => Err(error),
                })
            }
            None => None,
        };
        // The slot must not appear settled before the request is stored, so this is the first status.
        slot.write_status(&read_status(&rentals).await?)?;

        let slot = slot.clone();
        let task_shutdown = shutdown.clone();
        tasks.spawn("rental status", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let slot = slot.clone();
            let rentals = rentals.clone();
            let shutdown = task_shutdown.clone();
            async move { Ok(shutdown.unless_triggered(synchronize(&slot, &rentals)).await.unwrap_or(Ok(()))?) }
        });
        Ok((Self { lock, requester, shutdown, tasks: runtime::spawn(tasks.join(SHUTDOWN_TIMEOUT)) }, rental))
    }

    pub(super) fn check(&self) -> Result<()> {
        ensure!(!self.tasks.is_finished(), "the requester has stopped; set SOCIALWEB_LOG=info to see the cause");
        Ok(())
    }

    /// Stops the requester. Its VM keeps running.
    pub(super) async fn stop(self) {
        self.shutdown.trigger();
        let (stopped, ()) = tokio::join!(self.tasks, self.requester.endpoint.close());
        if let Ok(Err(error)) = stopped {
            tracing::warn!(error = runtime::error_chain(&error), "the requester failed");
        }
        // The store can stay open until the process exits, so the next process must not get the slot earlier.
        std::mem::forget(self.lock);
    }
}

/// Returns only on failure.
async fn synchronize(slot: &Slot, rentals: &Rentals) -> Result<()> {
    let mut changes = rentals.changes();
    let mut written = slot.status()?;
    let mut answerer = Answerer::default();
    loop {
        answerer.poll(slot, rentals);
        let active = |id: &str| rentals.by_id(id).filter(Rental::is_active);
        if let Some(id) = slot.ordered_release()?.filter(|id| active(id).is_some()) {
            rentals.release(&id).await?;
        }
        if let Some((id, time)) = slot.ordered_expiry()?
            && active(&id).is_some_and(|rental| rental.expires_at.is_some_and(|current| current < time))
        {
            rentals.set_expiry(&id, Some(time)).await?;
        }
        if let Some((id, service)) = slot.ordered_start()?
            && active(&id).is_some_and(|rental| rental.services.contains_key(&service))
        {
            rentals.start_service(&id, service).await?;
        }
        let status = read_status(rentals).await?;
        if status != written {
            slot.write_status(&status)?;
            written = status;
        }
        let _ = tokio::time::timeout(ORDER_POLL_INTERVAL, changes.recv()).await;
    }
}

async fn read_status(rentals: &Rentals) -> Result<Status> {
    let mut status = Status { rentals: rentals.list_all(), ..Status::default() };
    for rental in status.rentals.iter().filter(|rental| rental.is_active()) {
        match rentals.ssh_key(&rental.id).await {
            Ok(key) => drop(status.ssh_keys.insert(rental.id.clone(), key)),
            Err(error) if error.is_retryable() => return Err(error.into()),
            // The rental has just ended.
            Err(_) => {}
        }
    }
    let contracts = rentals.contracts().list();
    let is_idle = status.rentals.iter().all(|rental| rental.phase == Phase::Ended)
        && contracts.iter().all(|contract| contract.state.outbox.entries().is_empty());
    status.is_settled = is_idle && contracts.iter().all(|contract| contract.state.is_finished());
    status.is_watching = is_idle && !status.is_settled;
    Ok(status)
}

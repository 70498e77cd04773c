//! The task that advances one state until it is deleted.
//!
//! Two loops run concurrently. One reconciles the state after each change and timeout. The other performs the side
//! effects in its outbox.

use super::{Driver, Inputs, Role, Stored};
use crate::network::Reads;
use crate::{Object, Repository, Result};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use jiff::Timestamp;
use market_protocol::outbox::{Action, Entry, Outbox};
use market_protocol::pause::CallKind;
use market_protocol::records::{Bid, Rfp};
use market_protocol::{ErrorKind, Facts, Signer};
use std::collections::HashSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The delay after a failure of the local store or vault.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A set of actions of which only one may run at a time.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ConcurrencyGroup {
    Writes,
    Vm,
    Call { entry_id: u64 },
}

impl ConcurrencyGroup {
    fn of(entry: &Entry) -> Self {
        match entry.action {
            Action::CreateRecord(_) | Action::DeleteRecord(_) => Self::Writes,
            Action::StartVm(_) | Action::DestroyVm(_) => Self::Vm,
            Action::Call(_) => Self::Call { entry_id: entry.id },
        }
    }
}

struct Worker<R: Role> {
    driver: Driver<R>,
    name: String,
    signer: Signer,
}

/// Runs the worker for the state that `watcher` observes.
pub(super) fn run<R: Role>(driver: Driver<R>, watcher: watch::Receiver<Stored<R>>) -> BoxFuture<'static, ()> {
    let name = watcher.borrow().name.clone();
    let account = R::rfp(&watcher.borrow().state).map(|rfp| driver.account_for(rfp));
    Box::pin(async move {
        let Some(account) = account else { return };
        let signer = loop {
            match driver.role().signer(&account).await {
                Ok(signer) => break signer,
                Err(error) => tracing::warn!(%account, %error, "cannot load a signing key"),
            }
            sleep(RETRY_DELAY).await;
        };
        let worker = Worker { driver, name, signer };
        tokio::join!(worker.reconcile_loop(watcher.clone()), worker.outbox_loop(watcher));
    })
}

impl<R: Role> Worker<R> {
    async fn reconcile_loop(&self, mut watcher: watch::Receiver<Stored<R>>) {
        let Self { driver, name, signer } = self;
        let reconcile = |facts: &dyn Facts, object: &mut Option<Object<R::State>>| {
            let next_time = R::reconcile(Inputs { driver, facts, signer }, &mut object.as_mut()?.state);
            object.take_if(|object| R::is_finished(object));
            next_time
        };
        loop {
            watcher.mark_unchanged();
            // Boxing frees the transition's memory while the worker sleeps.
            let result = Box::pin(driver.transition(name, Reads::new(driver.network()), reconcile)).await;
            let next_time = result.unwrap_or_else(|error| {
                tracing::warn!(name, %error, "cannot store a market state");
                Some(Timestamp::now() + RETRY_DELAY)
            });
            tokio::select! {
                change = watcher.changed() => if change.is_err() { return },
                () = sleep_until(next_time) => {}
            }
        }
    }

    async fn outbox_loop(&self, mut watcher: watch::Receiver<Stored<R>>) {
        let mut running = FuturesUnordered::new();
        let mut busy_groups = HashSet::new();
        loop {
            let object = watcher.borrow_and_update().clone();
            let now = Timestamp::now();
            let outbox = R::outbox(&object.state);
            for entry in outbox.ready(now) {
                let group = ConcurrencyGroup::of(entry);
                if busy_groups.insert(group) {
                    running.push(self.process(object.clone(), entry.clone()).map(move |()| group).boxed());
                }
            }
            tokio::select! {
                change = watcher.changed() => if change.is_err() { return },
                Some(group) = running.next() => drop(busy_groups.remove(&group)),
                () = sleep_until(outbox.next_due_after(now)) => {}
            }
        }
    }

    /// Performs an entry and stores its result. If storing fails, the entry remains due.
    async fn process(&self, object: Stored<R>, entry: Entry) {
        let name = &self.name;
        let (ids, result) = match self.perform(&object.state, &entry).await {
            Ok(ids) => (ids, Ok(())),
            Err(error) => {
                if entry.last_error.as_ref() != Some(&error) {
                    tracing::info!(name, %error, "a market action failed");
                }
                (vec![entry.id], Err(error))
            }
        };
        let stored = self.driver.modify(name, &self.signer, |inputs, object| {
            ids.iter().try_for_each(|id| R::complete(inputs, &mut object.state, *id, &result))
        });
        if let Err(error) = stored.await {
            tracing::warn!(name, %error, "cannot store the result of a market action");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Performs an entry, together with the following writes if possible. Returns the IDs of the finished entries.
    async fn perform(&self, state: &R::State, entry: &Entry) -> Result<Vec<u64>> {
        let role = self.driver.role();
        let network = self.driver.network();
        let account = &self.signer.did;
        match &entry.action {
            Action::StartVm(_) | Action::DestroyVm(_) => role.control_vm(state, &entry.action).await?,
            Action::Call(call) => network.deliver(&self.driver.repository(account).await?, call).await?,
            // A deleted account cannot sign in, and its records no longer exist.
            Action::DeleteRecord(_) if network.is_deleted(account).await => {}
            Action::CreateRecord(_) | Action::DeleteRecord(_) => return self.write(R::outbox(state), entry).await,
        }
        Ok(vec![entry.id])
    }

    /// Tries to write the outbox's leading creates or deletes in one commit, and otherwise writes only `first`.
    async fn write(&self, outbox: &Outbox, first: &Entry) -> Result<Vec<u64>> {
        let repository = self.driver.repository(&self.signer.did).await?;
        let (ids, batch): (Vec<_>, Vec<_>) = outbox
            .entries()
            .iter()
            .filter(|entry| entry.action.is_write())
            .take_while(|entry| std::mem::discriminant(&entry.action) == std::mem::discriminant(&first.action))
            .map(|entry| (entry.id, &entry.action))
            .unzip();
        if batch.iter().copied().any(starts_negotiation) {
            self.publish_key(&repository).await?;
        }
        if batch.len() > 1 && first.failures == 0 && repository.apply_batch(&batch).await.is_ok() {
            return Ok(ids);
        }
        match &first.action {
            Action::CreateRecord(record) => repository.create(record).await?,
            Action::DeleteRecord(uri) => repository.delete(uri).await?,
            _ => {}
        }
        Ok(vec![first.id])
    }

    /// Publishes the public key, without which peers reject the account's signatures, unless it is already published.
    async fn publish_key(&self, repository: &Repository) -> Result<()> {
        let binding = self.signer.key_binding(R::KEY_PURPOSE, Timestamp::now())?;
        repository.check_pause(CallKind::Write)?;
        match self.driver.network().record(&binding.uri).await {
            Ok(Some(_)) => Ok(()),
            Err(error) if error.kind != ErrorKind::Forbidden => Err(error),
            // If the account is inactive, the write reports that and starts a pause.
            _ => repository.put(&binding).await,
        }
    }
}

/// Returns whether the action publishes a party's first signed record: an RFP or a bid.
fn starts_negotiation(action: &Action) -> bool {
    matches!(action, Action::CreateRecord(record) if record.uri.is::<Rfp>() || record.uri.is::<Bid>())
}

/// Sleeps until `time`, or forever if there is none.
async fn sleep_until(time: Option<Timestamp>) {
    match time {
        Some(time) => sleep(time.duration_since(Timestamp::now()).try_into().unwrap_or_default()).await,
        None => std::future::pending().await,
    }
}

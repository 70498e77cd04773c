//! Publishes the secrets of a rented VM in a record that is sealed to the VM's key.
//!
//! Anyone can keep a copy of that record. It is therefore published only if the rental's request allows it, and only
//! after the VM has asked for it.

use super::updates::{self, Marker};
use crate::stored::StoredRental;
use crate::{Rentals, Result};
use market::restart_on_panic;
use market_protocol::records::guest::{Secrets, SecretsRequested, SecretsSource};
use market_protocol::sealing;
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;

/// The annotation with the VM's keys that have been answered, separated by spaces. Each has a [`key_suffix`].
const ANSWERED_KEYS: &str = "rental.socialweb.computer/sealed-to";
/// Limits the records that a VM can cause for each revision of its secrets. A VM has a new key when its agent restarts.
const MAX_ANSWERED_KEYS: usize = 8;
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Starts the task that answers the requests of all VMs. It has no timer while none is waiting.
pub(crate) fn spawn(rentals: Rentals, tasks: &mut TaskSet) {
    let shutdown = tasks.shutdown().clone();
    tasks.spawn("sealed secrets", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let work = answer_requests(rentals.clone());
        let shutdown = shutdown.clone();
        async move { shutdown.unless_triggered(work).await.unwrap_or(Ok(())) }
    });
}

async fn answer_requests(rentals: Rentals) -> Result<(), BoxError> {
    let mut changes = rentals.changes();
    let mut running = JoinSet::new();
    let mut busy = BTreeSet::new();
    let mut candidates = rentals.all_stored();
    loop {
        for stored in candidates {
            if let Some(key) = unanswered_key(&stored)
                && busy.insert(stored.id().to_owned())
            {
                let rentals = rentals.clone();
                running.spawn(async move {
                    restart_on_panic(stored.id(), || answer(rentals.clone(), stored.clone(), key.clone())).await
                });
            }
        }
        candidates = tokio::select! {
            change = changes.recv() => match change {
                Ok(id) => Vec::from_iter(rentals.stored(&id)),
                Err(_) => rentals.all_stored(),
            },
            Some(finished) = running.join_next() => {
                let id = finished?;
                busy.remove(&id);
                Vec::from_iter(rentals.stored(&id))
            }
        };
    }
}

/// Returns the key to which the VM wants its secrets sealed, if the rental allows that and has not done it.
fn unanswered_key(stored: &StoredRental) -> Option<String> {
    let events = stored.contract().guest_events();
    // The VM must ask again after each change.
    let announced_seq = Marker::announced(stored).map_or(0, |announced| announced.seq);
    if !updates::has_event_after::<SecretsRequested>(events, announced_seq) {
        return None;
    }
    let key = events.public_key(Secrets::KEY_TAG)?;
    let answered = answered_keys(stored);
    let is_new = answered.len() < MAX_ANSWERED_KEYS && !answered.iter().any(|entry| entry.starts_with(&key));
    (is_new && stored.is_active() && stored.request().sealed_secrets).then_some(key)
}

/// Names the last announced revision, if there is one. The guests of other implementations keep their key.
fn key_suffix(stored: &StoredRental) -> String {
    Marker::announced(stored).map(|announced| format!("@{}", announced.revision)).unwrap_or_default()
}

/// Returns the entries of [`ANSWERED_KEYS`] for the last announced revision.
fn answered_keys(stored: &StoredRental) -> Vec<&str> {
    let suffix = key_suffix(stored);
    let entries = stored.annotation(ANSWERED_KEYS).unwrap_or_default().split_whitespace();
    entries.filter(|entry| entry.ends_with(&suffix)).collect()
}

/// Makes one attempt, and returns the rental's ID.
async fn answer(rentals: Rentals, stored: StoredRental, key: String) -> String {
    let id = stored.id();
    let result = match publish(&rentals, id, &key).await {
        Err(error) if error.is_retryable() => Err(error),
        // The VM would never become ready.
        Err(error) if stored.phase() == crate::Phase::Starting => {
            let reason = format!("cannot publish the sealed secrets: {error}").replace(char::is_control, " ");
            rentals.end(id, Some(&reason)).await
        }
        outcome => {
            if let Err(error) = outcome {
                tracing::warn!(rental = id, %error, "cannot publish sealed secrets");
            }
            let answered = format!("{} {key}{}", answered_keys(&stored).join(" "), key_suffix(&stored));
            rentals.contracts().annotate(id, ANSWERED_KEYS, answered.trim().into()).await
        }
    };
    if let Err(error) = result {
        tracing::warn!(rental = id, %error, "cannot publish sealed secrets; retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    id.to_owned()
}

async fn publish(rentals: &Rentals, id: &str, key: &str) -> Result<()> {
    let Some(files) = super::read(rentals, id).await? else { return Ok(()) };
    let ciphertext = sealing::seal(key, &files, Secrets::MAX_CIPHERTEXT_BYTES)?;
    updates::mark_served(rentals, id, &files, SecretsSource::Sealed).await?;
    rentals.contracts().send_guest_event(id, &Secrets { ciphertext }).await
}

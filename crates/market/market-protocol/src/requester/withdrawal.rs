//! Releases a VM whose receipt appears after the requester has withdrawn its accept.
//!
//! The requester withdraws an accept by deleting it, when the receipt is overdue or the request is cancelled. A bidder
//! that has already read the accept still starts the VM, and not every implementation notices the deletion.

use super::lifecycle::sign_delete_event;
use super::{Context, Contract, Winner};
use crate::outbox::{Action, Entry};
use crate::records::{Event, Receipt};
use crate::{Error, ErrorKind, Message, MessageKind, Record, RecordUri, StrongRef, rkey};
use atproto::Did;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A withdrawn accept. It is dropped when its VM has ended, or after `release_timeout` without progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Withdrawal {
    bidder: Did,
    callback: Option<String>,
    accept: StrongRef,
    /// The time of the withdrawal, and later that of the receipt's discovery.
    since: Timestamp,
    release: Option<Release>,
}

/// The delete event for a late receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Release {
    receipt: RecordUri,
    payload: Record,
    envelope: Record,
    /// Whether the records are published and the bidder has been called.
    is_sent: bool,
}

impl Withdrawal {
    /// Signs the delete event if `record` is the first receipt for this accept. Returns whether it is such a receipt.
    ///
    /// The signature is not verified, because even an invalid receipt can stand for a running VM.
    fn receive_receipt(&mut self, context: &Context<'_>, record: &Record) -> bool {
        let is_match = record.uri.repo == self.bidder
            && record.parse::<Receipt>().is_ok_and(|receipt| receipt.accept.uri == self.accept.uri);
        if is_match
            && self.release.is_none()
            && let Ok([payload, envelope]) = sign_delete_event(context, &record.reference())
        {
            self.release = Some(Release { receipt: record.uri.clone(), payload, envelope, is_sent: false });
            self.since = context.now;
        }
        is_match
    }

    /// Reads the record that the bidder would publish next. Returns whether the withdrawal can be dropped.
    fn poll_is_over(&mut self, context: &Context<'_>) -> bool {
        if let Some(release) = &self.release {
            let report = RecordUri::new::<Event>(&self.bidder, rkey::terminated(&release.receipt).event);
            if matches!(context.facts.record(&report), Ok(Some(_))) {
                return true;
            }
        } else {
            let receipt = RecordUri::new::<Receipt>(&self.bidder, rkey::receipt(&self.accept));
            if let Ok(Some(record)) = context.facts.record(&receipt) {
                self.receive_receipt(context, &record);
            }
        }
        context.now.duration_since(self.since) >= context.options.release_timeout
    }
}

impl Release {
    fn is_part_of(&self, action: &Action) -> bool {
        match action {
            Action::CreateRecord(record) => [&self.payload.uri, &self.envelope.uri].contains(&&record.uri),
            Action::Call(call) => call.message.reference.uri == self.envelope.uri,
            _ => false,
        }
    }
}

impl Contract {
    /// Watches for the receipt of a winner that is replaced, unless `cause` shows that it has refused the accept.
    pub(super) fn watch_replaced_winner(&mut self, winner: &Winner, cause: &Error, now: Timestamp) {
        use ErrorKind::{CapacityExceeded, RfpClosed, Suspended, Unservable};
        if !matches!(cause.kind, CapacityExceeded | RfpClosed | Suspended | Unservable) {
            self.watch_withdrawn_accept(winner, now);
        }
    }

    pub(super) fn watch_withdrawn_accept(&mut self, winner: &Winner, now: Timestamp) {
        self.withdrawals.push(Withdrawal {
            bidder: winner.bid.bidder().clone(),
            callback: winner.bid.callback.clone(),
            accept: winner.accept.reference(),
            since: now,
            release: None,
        });
    }

    /// Handles the receipt of a withdrawn accept. Returns `false` for any other receipt.
    pub(super) fn receive_late_receipt(&mut self, context: &Context<'_>, record: &Record) -> bool {
        self.withdrawals.iter_mut().any(|withdrawal| withdrawal.receive_receipt(context, record))
    }

    /// Notes that the call with `message` has ended, if it delivers the delete event of a withdrawal.
    pub(super) fn complete_withdrawal_call(&mut self, message: &Message) {
        for release in self.withdrawals.iter_mut().flat_map(|withdrawal| &mut withdrawal.release) {
            release.is_sent |= release.envelope.uri == message.reference.uri;
        }
    }

    /// Polls the bidders of the withdrawals and queues their delete events. Returns the time of the next poll.
    pub(super) fn reconcile_withdrawals(&mut self, context: &Context<'_>) -> Option<Timestamp> {
        let Context { options, now, .. } = *context;
        for mut withdrawal in std::mem::take(&mut self.withdrawals) {
            if !withdrawal.poll_is_over(context) {
                self.queue_release(&withdrawal);
                self.withdrawals.push(withdrawal);
            } else if let Some(release) = withdrawal.release {
                self.outbox.cancel(|action| release.is_part_of(action));
                self.outbox.push(Action::DeleteRecord(release.envelope.uri));
                self.outbox.push(Action::DeleteRecord(release.payload.uri));
            }
        }
        let age = now.duration_since(self.withdrawals.iter().map(|withdrawal| withdrawal.since).max()?);
        Some(now + (age / 8).min(options.held_poll_interval).max(options.poll_interval))
    }

    /// Queues an unsent delete event. The contract's other transitions cancel pending calls, so this can be repeated.
    fn queue_release(&mut self, withdrawal: &Withdrawal) {
        let Some(release) = withdrawal.release.as_ref().filter(|release| !release.is_sent) else { return };
        let is_own_call = |entry: &Entry| entry.action.is_call() && release.is_part_of(&entry.action);
        if self.outbox.entries().iter().any(is_own_call) {
            return;
        }
        self.outbox.push(Action::CreateRecord(release.payload.clone()));
        self.outbox.push(Action::CreateRecord(release.envelope.clone()));
        let message = Message::new(MessageKind::Event, &release.envelope);
        self.outbox.push_call(&withdrawal.bidder, withdrawal.callback.clone(), message);
    }
}

//! The bidder's transitions after a bid is placed: expiry, VM start, guest reports and termination.

use super::{Bid, Context, Phase};
use crate::attestation::verify;
use crate::error::{ensure, invalid};
use crate::outbox::Action;
use crate::records::{Delete, Event, HostKeys, OnNetwork, Terminated, TerminationReason};
use crate::rkey::{self, EventKeys};
use crate::{ErrorKind, Record, RecordType, RecordUri, Result, guest_events};
use jiff::Timestamp;

/// Limits the records that a guest can cause in the bidder's repository.
const MAX_GUEST_REPORTS: usize = 32;

impl Bid {
    /// Applies timeouts and polls the requester's repository. Returns the time of the next reconcile, if one is needed.
    pub fn reconcile(&mut self, context: &Context<'_>) -> Option<Timestamp> {
        match self.phase {
            Phase::Open if context.now >= self.expires_at => {
                self.phase = Phase::Closed;
                // An expired bid is useless, so its unwritten records are dropped too.
                self.outbox.cancel(|_| true);
            }
            Phase::Open if self.outbox.pending_write().is_none() => {
                // A losing bid gets no message. It is closed when the requester deletes the RFP.
                if context.facts.record(&self.rfp.uri) != Ok(None) {
                    return Some(self.expires_at.min(context.now + context.options.poll_interval));
                }
                self.phase = Phase::Closed;
                self.outbox.cancel(Action::is_call);
            }
            Phase::Accepted | Phase::Running => {
                let destroy_at = self.lifetime.map_or(Timestamp::MAX, |lifetime| lifetime.destroy_at);
                if context.now >= destroy_at {
                    self.terminate(TerminationReason::Expired, None, context.now);
                    return Some(context.now + context.options.poll_interval);
                }
                self.poll_requester(context);
                self.poll_requester_links(context);
                return Some(destroy_at.min(context.now + context.options.poll_interval));
            }
            _ => {}
        }
        (context.now < self.expires_at).then_some(self.expires_at)
    }

    /// Records the result of an outbox entry. Unknown IDs are ignored. After an error, the state must not be stored.
    pub fn complete(&mut self, context: &Context<'_>, id: u64, result: &Result<()>) -> Result<()> {
        if self.drop_refused_guest_event(id, result) {
            return Ok(());
        }
        let (Some(action), Some(contract)) = (self.outbox.complete(id, result, context.now), &self.contract) else {
            return Ok(());
        };
        match (action, contract.termination.clone()) {
            // The requester needs the receipt to release the VM, so the VM starts only after that write.
            (Action::CreateRecord(record), None) if record.uri == contract.receipt.uri => {
                self.outbox.push(Action::StartVm(record.uri.rkey.to_string()));
                self.phase = Phase::Running;
            }
            (Action::StartVm(_), _) if result.is_err() => {
                // The host reports an image that it cannot download or verify as an invalid request.
                let is_invalid = result.as_ref().is_err_and(|error| error.kind == crate::ErrorKind::InvalidRequest);
                let is_image_refused = is_invalid && self.vm.image.is_some();
                let reason =
                    if is_image_refused { TerminationReason::ImageRefused } else { TerminationReason::VmmExited };
                self.terminate(reason, None, context.now)
            }
            (Action::DestroyVm(_), Some(termination)) => {
                self.publish(context, rkey::terminated, &termination)?;
                self.phase = Phase::Terminated;
            }
            _ => {}
        }
        Ok(())
    }

    /// Publishes an address of the guest. A tag names an additional address. Only the first report for each tag has an
    /// effect.
    pub fn report_address(&mut self, context: &Context<'_>, address: &OnNetwork) -> Result<()> {
        self.check_can_report()?;
        self.publish(context, |receipt| rkey::on_network(receipt, address.tag.as_deref()), address)
    }

    /// Publishes the guest's host keys. Only the first report has an effect.
    pub fn report_host_keys(&mut self, context: &Context<'_>, keys: &HostKeys) -> Result<()> {
        self.check_can_report()?;
        self.publish(context, rkey::host_keys, keys)
    }

    /// Ends the contract because the VM exited or the operator is draining the host. The first reason is reported.
    pub fn terminate(&mut self, reason: TerminationReason, exit_code: Option<i32>, now: Timestamp) {
        self.begin_termination(Terminated { reason, observed_at: now, exit_code, request: None });
    }

    /// Returns whether the driver may delete this state. A rejection is kept, so that a repeated accept gets it again.
    ///
    /// A later replay of the RFP is refused, because the bid record exists until the RFP has expired.
    pub fn is_finished(&self, now: Timestamp) -> bool {
        matches!(self.phase, Phase::Closed | Phase::Terminated)
            && self.outbox.entries().is_empty()
            && (self.rejection.is_none() || now >= self.expires_at)
    }

    pub(super) fn receive_event(&mut self, context: &Context<'_>, record: &Record) -> Result<()> {
        let requester = &self.rfp.uri.repo;
        ensure!(record.uri.repo == *requester, Forbidden, "only the requester can send events for this contract");
        let Event { receipt, payload } = verify(context.facts, record)?;
        ensure!(
            self.contract.as_ref().is_some_and(|contract| contract.receipt == receipt),
            InvalidRequest,
            "the event is for another contract"
        );
        ensure!(payload.uri.repo == *requester, Forbidden, "{} is not in the repository of {requester}", payload.uri);
        if guest_events::is_payload(&payload.uri) {
            return self.receive_guest_event(context, &payload);
        }
        // The payload is not read, because some requesters delete it as soon as the event is acknowledged.
        if payload.uri.is::<Delete>() {
            let reason = TerminationReason::DeletedOnRequest;
            self.begin_termination(Terminated {
                reason,
                observed_at: context.now,
                exit_code: None,
                request: Some(payload),
            });
        }
        Ok(())
    }

    /// Detects a delete event whose notification was lost, a requester that withdrew its accept without seeing the
    /// receipt, and one whose account is no longer active.
    fn poll_requester(&mut self, context: &Context<'_>) {
        let Some(contract) = &mut self.contract else { return };
        let delete = RecordUri::new::<Event>(&self.rfp.uri.repo, rkey::delete(&contract.receipt.uri).event);
        match context.facts.record(&contract.accept.uri) {
            Ok(Some(_)) => (contract.accept_missing_since, contract.requester_inactive_since) = (None, None),
            Ok(None) => {
                contract.requester_inactive_since = None;
                let since = *contract.accept_missing_since.get_or_insert(context.now);
                if context.now.duration_since(since) >= context.options.orphan_grace_period {
                    self.terminate(TerminationReason::DeletedOnRequest, None, context.now);
                }
            }
            // Such a requester can no longer release the VM.
            Err(error) if error.kind == ErrorKind::Forbidden => {
                let since = *contract.requester_inactive_since.get_or_insert(context.now);
                if context.now.duration_since(since) >= context.options.inactive_grace_period {
                    self.terminate(TerminationReason::Expired, None, context.now);
                }
                return;
            }
            // An outage is not evidence that the requester has released the VM.
            Err(_) => {}
        }
        if let Ok(Some(event)) = context.facts.record(&delete) {
            // The next poll retries after an error.
            let _ = self.receive_event(context, &event);
        }
    }

    /// Ends a VM that another rented VM has rented, once that VM's association has ended.
    fn poll_requester_links(&mut self, context: &Context<'_>) {
        let mut links = self.contract.iter_mut().flat_map(|contract| &mut contract.requester_links);
        if links.any(|link| link.poll_has_ended(context.facts, context.now)) {
            self.terminate(TerminationReason::Expired, None, context.now);
        }
    }

    fn begin_termination(&mut self, termination: Terminated) {
        let Some(contract) = self.contract.as_mut().filter(|contract| contract.termination.is_none()) else { return };
        contract.termination = Some(termination);
        self.phase = Phase::Terminating;
        self.outbox.cancel(|action| matches!(action, Action::StartVm(_)));
        self.outbox.push(Action::DestroyVm(contract.receipt.uri.rkey.to_string()));
    }

    fn check_can_report(&self) -> Result<()> {
        ensure!(self.phase == Phase::Running, InvalidRequest, "the VM is not running");
        let reports = self.contract.as_ref().map_or(0, |contract| contract.published_events.len());
        ensure!(reports < MAX_GUEST_REPORTS, InvalidRequest, "a guest can publish at most {MAX_GUEST_REPORTS} reports");
        Ok(())
    }

    /// Signs and queues an event, unless it was already published.
    fn publish<T: RecordType>(
        &mut self,
        context: &Context<'_>,
        keys: impl FnOnce(&RecordUri) -> EventKeys,
        payload: &T,
    ) -> Result<()> {
        let contract = self.contract.as_mut().ok_or_else(|| invalid("the bid has not been accepted"))?;
        let keys = keys(&contract.receipt.uri);
        if contract.published_events.contains(&keys.event) {
            return Ok(());
        }
        let event_key = keys.event.clone();
        let records = context.signer.sign_event(keys, &contract.receipt, payload, context.now)?;
        contract.published_events.insert(event_key);
        self.queue_event(records);
        Ok(())
    }
}

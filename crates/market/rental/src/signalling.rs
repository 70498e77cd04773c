//! Exchanges sealed WebRTC session descriptions with a VM, for its terminal and its tunnels.

use crate::{ErrorKind, Phase, Rental, Rentals, Result, invalid};
use market_protocol::records::guest::{SignalKind, SignalWebRtc};
use market_protocol::requester::Contract;
use market_protocol::sealing::Identity;
use market_protocol::terminal::{self, Answer, Offer};
use market_protocol::webrtc::has_fingerprint;
use std::time::Duration;
use tokio::time::timeout;

/// How long the VM has for each of its key and its answer.
pub(crate) const GUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The signalling of one session.
pub(crate) struct Signalling {
    pub(crate) rentals: Rentals,
    /// The ID of the rental.
    pub(crate) id: String,
    tag: String,
    /// The key to which the VM seals its answer.
    identity: Identity,
}

/// The key and the certificate that a VM has announced for one tag.
pub(crate) struct Announcement {
    pub(crate) key: String,
    fingerprint: String,
    /// The number of the VM's last event at that time.
    cursor: u64,
}

impl Signalling {
    /// Fails if the VM is not ready.
    pub(crate) fn new(rentals: Rentals, rental: Rental, tag: &str) -> Result<Self> {
        match rental.phase {
            Phase::Ready => Ok(Self { rentals, id: rental.id, tag: tag.into(), identity: Identity::generate() }),
            Phase::Requesting | Phase::Starting => Err(invalid("the VM is not ready yet")),
            Phase::Releasing | Phase::Ended => Err(ended()),
        }
    }

    /// Waits for the VM's announcement.
    pub(crate) async fn announcement(&self, timeout_message: &str) -> Result<Announcement> {
        let find = |contract: &Contract| {
            let addresses = &contract.winner.as_ref()?.addresses;
            let report = addresses.iter().find(|report| report.tag.as_ref() == Some(&self.tag))?;
            let events = contract.guest_events();
            let (key, fingerprint) = (events.public_key(&self.tag)?, report.address.clone());
            Some(Announcement { key, fingerprint, cursor: events.last_seq() })
        };
        self.wait_for(timeout_message, find).await
    }

    /// Seals `offer` to the VM's `key`, and publishes it. This sets its `reply_to`.
    pub(crate) async fn send(&self, key: &str, offer: Offer) -> Result<()> {
        let offer = Offer { reply_to: self.identity.recipient(), ..offer };
        let signal = terminal::seal_for_tag(&self.tag, SignalKind::Offer, key, &offer)?;
        self.rentals.contracts().send_guest_event(&self.id, &signal).await
    }

    /// Waits for the answer. Fails with `CapacityExceeded` if the VM has refused the session, and with `Forbidden` if
    /// the answer names another certificate than the announcement.
    pub(crate) async fn answer(&self, announcement: &Announcement) -> Result<Answer> {
        let find = |contract: &Contract| {
            let events = contract.guest_events().after(announcement.cursor);
            let signals = events.iter().filter_map(|event| event.parse());
            signals.rev().find_map(|signal: SignalWebRtc| self.identity.open_json(&signal.ciphertext).ok())
        };
        let no_answer = "the VM did not answer; check that socialweb-guest-agent is running in it";
        let answer: Answer = self.wait_for(no_answer, find).await?;
        if let Some(error) = &answer.error {
            return Err(ErrorKind::CapacityExceeded.error(error));
        }
        if !answer.sdp.is_empty() && !has_fingerprint(&answer.sdp, &announcement.fingerprint) {
            let message = "the VM's certificate differs from the one it reported; connect without WebRTC";
            return Err(ErrorKind::Forbidden.error(message));
        }
        Ok(answer)
    }

    /// Waits until `find` returns a value for the contract.
    async fn wait_for<T>(&self, timeout_message: &str, find: impl Fn(&Contract) -> Option<T>) -> Result<T> {
        let mut changes = self.rentals.changes();
        let found = async {
            loop {
                let stored = self.rentals.stored(&self.id).filter(|stored| stored.is_active()).ok_or_else(ended)?;
                if let Some(value) = find(stored.contract()) {
                    return Ok(value);
                }
                while changes.recv().await.is_ok_and(|changed| changed != self.id) {}
            }
        };
        timeout(GUEST_TIMEOUT, found).await.unwrap_or_else(|_| Err(ErrorKind::Unavailable.error(timeout_message)))
    }
}

pub(crate) fn ended() -> crate::Error {
    invalid("the rental has ended")
}

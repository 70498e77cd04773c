//! Opens a terminal in a rented VM for its owner's browser.
//!
//! The VM publishes an age key. The requester seals the browser's WebRTC offer to it, and the VM seals its answer to a
//! key that exists only for this session. Both travel as public guest events. The offer also holds a secret for an
//! encrypted fallback connection through the ingress relay.

use crate::{ErrorKind, Phase, Rentals, Request, Result, invalid};
use atproto::{Secret, random_token};
use ingress_relay::{RelayUrl, Visitor};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_events::Topic;
use market_protocol::records::guest::{SignalKind, SignalWebRtc};
use market_protocol::requester::{Contract, Spec};
use market_protocol::sealing::Identity;
use market_protocol::terminal::{
    self, Answer, CONFIG_FILE_NAME, MAX_SDP_BYTES, Offer, RELAY_NSID, RelayCipher, RelayOffer, Sender, TAG,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the VM has for each of its key, its answer and its registration at the ingress relay.
const GUEST_TIMEOUT: Duration = Duration::from_secs(60);
const RELAY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Enables the guest agent's terminal if the request asks for one.
pub(crate) fn configure(request: &Request, config: &mut CloudConfig) {
    if request.terminal {
        config.add_file(&format!("{CONFIG_DIRECTORY}/{CONFIG_FILE_NAME}"), 0o644, "{}\n");
    }
}

/// Makes the contract poll for the terminal's key and fingerprint.
pub(crate) fn expect_reports(request: &Request, spec: &mut Spec) {
    if request.terminal {
        spec.address_tags.push(TAG.into());
        spec.guest_topics.push(Topic::public_key(TAG));
    }
}

/// One terminal session. The caller has checked that the user owns the rental, and must call [`Self::close`].
pub struct Terminal {
    rentals: Rentals,
    id: String,
    /// The key to which the VM seals its answer.
    identity: Identity,
    /// The VM's key, once an offer may have been sent to it.
    guest_key: Option<String>,
    /// The fallback connection's ingress relay, the VM's key there, and the secret. It is taken when it is used.
    fallback: Option<(RelayUrl, atproto::PublicKey, Secret)>,
}

impl Terminal {
    /// Prepares a session without publishing anything. Fails if the VM is not ready, or serves no terminal.
    pub fn new(rentals: Rentals, id: &str) -> Result<Self> {
        let rental = rentals.by_id(id).ok_or_else(ended)?;
        if !rental.terminal {
            return Err(invalid("this VM was rented without a terminal; use SSH, or rent another VM with one"));
        }
        match rental.phase {
            Phase::Ready => {}
            Phase::Requesting | Phase::Starting => return Err(invalid("the VM is not ready yet")),
            Phase::Releasing | Phase::Ended => return Err(ended()),
        }
        let identity = Identity::generate();
        Ok(Self { rentals, id: rental.id, identity, guest_key: None, fallback: None })
    }

    /// Returns the `HOST:PORT` of the STUN server that both ends use.
    pub fn stun_server(&self) -> Option<&str> {
        self.rentals.options().stun_server.as_deref()
    }

    /// Returns whether there is an ingress relay to fall back to.
    pub fn has_relay(&self) -> bool {
        self.rentals.options().ingress_relay.is_some()
    }

    /// Completes when the rental begins to end.
    pub fn rental_ended(&self) -> impl Future<Output = ()> + use<> {
        let (rentals, id) = (self.rentals.clone(), self.id.clone());
        async move { drop(rentals.wait_for(&id, |rental| !rental.is_active()).await) }
    }

    /// Sends the browser's session description to the VM, and returns the VM's. An empty one skips WebRTC.
    pub async fn offer(&mut self, sdp: String) -> Result<String> {
        if sdp.len() > MAX_SDP_BYTES {
            return Err(invalid(format!("the offer is larger than {} KiB; use the relay", MAX_SDP_BYTES >> 10)));
        }
        if self.guest_key.is_some() {
            return Err(invalid("this terminal has already sent its offer"));
        }
        let no_key = "the VM has not started its terminal; its bidder may not support one";
        let (key, fingerprint, cursor) = self
            .wait_for(no_key, |contract| {
                let addresses = &contract.winner.as_ref()?.addresses;
                let report = addresses.iter().find(|report| report.tag.as_deref() == Some(TAG))?;
                let events = contract.guest_events();
                Some((events.public_key(TAG)?, report.address.clone(), events.last_seq()))
            })
            .await?;
        let relay = self.rentals.options().ingress_relay.clone().map(|url| (url, Secret::new(random_token())));
        let offer = Offer {
            sdp,
            reply_to: self.identity.recipient(),
            stun_server: self.stun_server().map(String::from),
            relay: relay.clone().map(|(url, secret)| RelayOffer { url: url.to_string(), secret }),
            close: false,
        };
        self.guest_key = Some(key.clone());
        self.send(&key, &offer).await?;

        let no_answer = "the VM did not answer; check that socialweb-guest-agent is running in it";
        let answer: Answer = self
            .wait_for(no_answer, |contract| {
                let signals = contract.guest_events().after(cursor).iter().filter_map(|event| event.parse());
                signals.rev().find_map(|signal: SignalWebRtc| self.identity.open_json(&signal.ciphertext).ok())
            })
            .await?;
        if let Some(error) = answer.error {
            self.guest_key = None;
            return Err(ErrorKind::CapacityExceeded.error(error));
        }
        if !answer.sdp.is_empty() && !has_fingerprint(&answer.sdp, &fingerprint) {
            return Err(
                ErrorKind::Forbidden.error("the VM's certificate differs from the one it reported; use the relay")
            );
        }
        self.fallback = relay.zip(answer.relay_key).map(|((url, secret), key)| (url, key, secret));
        Ok(answer.sdp)
    }

    /// Connects to the VM through the ingress relay. It can be called once, after [`Self::offer`].
    pub async fn connect_relay(&mut self) -> Result<RelayConnection> {
        let (relay, key, secret) = self.fallback.take().ok_or_else(|| invalid("this session has no ingress relay"))?;
        let connect = async {
            loop {
                match Visitor::connect(&relay, &key, RELAY_NSID).await.transpose() {
                    Some(result) => break result,
                    // The VM answers the offer while it registers.
                    None => sleep(RELAY_RETRY_INTERVAL).await,
                }
            }
        };
        let socket = timeout(GUEST_TIMEOUT, connect)
            .await
            .unwrap_or_else(|_| Err("the VM has not registered there".into()))
            .map_err(|error| ErrorKind::Unavailable.error(format!("cannot use the ingress relay {relay}: {error}")))?;
        let [outgoing, incoming] = [Sender::Requester, Sender::Guest].map(|sender| RelayCipher::new(&secret, sender));
        Ok(RelayConnection { socket, outgoing, incoming })
    }

    /// Tells the VM to end the session. A WebRTC connection would otherwise outlast the user's access.
    pub async fn close(self) {
        let is_running = self.rentals.by_id(&self.id).is_some_and(|rental| rental.is_active());
        if !is_running {
            return;
        }
        let Some(key) = &self.guest_key else { return };
        let close = Offer { reply_to: self.identity.recipient(), close: true, ..Offer::default() };
        if let Err(error) = self.send(key, &close).await {
            tracing::warn!(%error, rental = self.id, "cannot tell a VM to close a terminal");
        }
    }

    async fn send(&self, key: &str, offer: &Offer) -> Result<()> {
        self.rentals.contracts().send_guest_event(&self.id, &terminal::seal(SignalKind::Offer, key, offer)?).await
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

/// An encrypted connection to a VM's terminal through the ingress relay.
pub struct RelayConnection {
    socket: Visitor,
    outgoing: RelayCipher,
    incoming: RelayCipher,
}

impl RelayConnection {
    /// Sends one of the browser's messages.
    pub async fn send(&mut self, message: Vec<u8>) -> Result<()> {
        self.socket.send(self.outgoing.encrypt(message)).await.map_err(|_| relay_lost())
    }

    /// Returns the VM's next message. It is cancel safe.
    pub async fn receive(&mut self) -> Result<Vec<u8>> {
        self.incoming.decrypt(self.socket.receive().await.ok_or_else(relay_lost)?)
    }
}

/// Returns whether a session description names this certificate, and no other.
fn has_fingerprint(sdp: &str, fingerprint: &str) -> bool {
    let mut named = sdp.lines().filter_map(|line| line.strip_prefix("a=fingerprint:")).peekable();
    named.peek().is_some() && named.all(|named| named.eq_ignore_ascii_case(fingerprint))
}

fn ended() -> crate::Error {
    invalid("the rental has ended")
}

fn relay_lost() -> crate::Error {
    ErrorKind::Unavailable.error("the connection through the ingress relay was lost")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_must_name_only_the_reported_certificate() {
        let [reported, other] = ["a=fingerprint:sha-256 0a:1b\r\n", "a=fingerprint:sha-256 FF:FF\r\n"];
        assert!(has_fingerprint(&format!("v=0\r\n{reported}"), "sha-256 0A:1B"));
        for sdp in ["v=0\r\n", other, &format!("{reported}{other}")] {
            assert!(!has_fingerprint(sdp, "sha-256 0A:1B"), "{sdp}");
        }
    }
}

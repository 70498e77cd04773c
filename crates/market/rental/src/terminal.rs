//! Opens a terminal in a rented VM for its owner's browser.
//!
//! The VM publishes an age key. The requester seals the browser's WebRTC offer to it, and the VM seals its answer to a
//! key that exists only for this session. Both travel as public guest events. The offer also holds a secret for an
//! encrypted fallback connection through the ingress relay.

use crate::signalling::{GUEST_TIMEOUT, Signalling, ended};
use crate::{ErrorKind, Rentals, Request, Result, invalid};
use atproto::{Secret, random_token};
use ingress_relay::{RelayUrl, Visitor};
use market_protocol::bidder::guest::CONFIG_DIRECTORY;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::guest_events::Topic;
use market_protocol::guest_features::GuestFeature;
use market_protocol::requester::Spec;
use market_protocol::terminal::{
    CONFIG_FILE_NAME, MAX_SDP_BYTES, Offer, RELAY_NSID, RelayCipher, RelayOffer, Sender, TAG,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const RELAY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Enables the guest agent's terminal if the request asks for one.
pub(crate) fn configure(request: &Request, config: &mut CloudConfig) {
    if request.terminal {
        config.add_file(&format!("{CONFIG_DIRECTORY}/{CONFIG_FILE_NAME}"), 0o644, "{}\n");
    }
}

/// Makes the contract poll for the terminal's key and fingerprint, and exclude the bidders that serve no terminal.
pub(crate) fn expect_reports(request: &Request, spec: &mut Spec) {
    if request.terminal {
        spec.address_tags.push(TAG.into());
        spec.guest_topics.push(Topic::public_key(TAG));
        if !request.labels.contains_key(rental_client::OPTIONAL_TERMINAL_LABEL) {
            spec.guest_features.push(GuestFeature::Terminal);
        }
    }
}

/// One terminal session. The caller has checked that the user owns the rental, and must call [`Self::close`].
pub struct Terminal {
    signalling: Signalling,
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
        Ok(Self { signalling: Signalling::new(rentals, rental, TAG)?, guest_key: None, fallback: None })
    }

    /// Returns the `HOST:PORT` of the STUN server that both ends use.
    pub fn stun_server(&self) -> Option<&str> {
        self.signalling.rentals.options().stun_server.as_deref()
    }

    /// Returns whether there is an ingress relay to fall back to.
    pub fn has_relay(&self) -> bool {
        self.signalling.rentals.options().ingress_relay.is_some()
    }

    /// Completes when the rental begins to end.
    pub fn rental_ended(&self) -> impl Future<Output = ()> + use<> {
        let (rentals, id) = (self.signalling.rentals.clone(), self.signalling.id.clone());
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
        let announcement = self.signalling.announcement(no_key).await?;
        let relay =
            self.signalling.rentals.options().ingress_relay.clone().map(|url| (url, Secret::new(random_token())));
        let offer = Offer {
            sdp,
            stun_server: self.stun_server().map(String::from),
            relay: relay.clone().map(|(url, secret)| RelayOffer { url: url.to_string(), secret }),
            ..Offer::default()
        };
        self.guest_key = Some(announcement.key.clone());
        self.signalling.send(&announcement.key, offer).await?;
        let answer = self.signalling.answer(&announcement).await.inspect_err(|error| {
            // A session that the VM has refused needs no closing.
            if error.kind == ErrorKind::CapacityExceeded {
                self.guest_key = None;
            }
        })?;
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
        let is_running = self.signalling.rentals.by_id(&self.signalling.id).is_some_and(|rental| rental.is_active());
        if !is_running {
            return;
        }
        let Some(key) = &self.guest_key else { return };
        let close = Offer { close: true, ..Offer::default() };
        if let Err(error) = self.signalling.send(key, close).await {
            tracing::warn!(%error, rental = self.signalling.id, "cannot tell a VM to close a terminal");
        }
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

fn relay_lost() -> crate::Error {
    ErrorKind::Unavailable.error("the connection through the ingress relay was lost")
}

//! Receives WebRTC offers from the requester, and answers them.
//!
//! For each tag, the guest publishes an age key and the fingerprint of its DTLS certificate. The requester sends each
//! offer as an event that is sealed to that key. The bidder delivers only events that the requester has signed, so an
//! offer is the authorization for one session.

mod forward;
mod sessions;

use crate::{Agent, files};
use data_channels::{Certificate, Peer, Socket};
use market_protocol::records::OnNetwork;
use market_protocol::records::guest::{self, SignalKind, SignalWebRtc};
use market_protocol::sealing::Identity;
use market_protocol::terminal::{self, Answer, Offer};
use runtime::BoxError;
pub(crate) use sessions::Limit;
use sessions::{Admission, Sessions};
use std::time::Duration;
use tokio::time::timeout;

/// The requester stops waiting for the answer after this time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// An admitted offer.
pub(crate) struct Session {
    pub(crate) agent: Agent,
    pub(crate) tag: String,
    pub(crate) offer: Offer,
    certificate: Certificate,
}

/// Announces `tags`, and runs `serve` for each offer with one of them. The certificate is kept at `certificate_path`.
pub(crate) async fn listen<F>(
    agent: &Agent,
    tags: &[&str],
    certificate_path: &str,
    limit: Limit,
    serve: impl Fn(Session) -> F,
) -> Result<(), BoxError>
where
    F: Future<Output = ()> + Send + 'static,
{
    let identity = Identity::generate();
    let certificate = load_certificate(agent, certificate_path)?;
    let mut events = agent.events();
    for &tag in tags {
        agent.control_plane().publish(&guest::PublicKey::new(tag, &identity)).await?;
        let address = data_channels::fingerprint(&certificate);
        let report = OnNetwork { address, kind: Some("webrtc".into()), tag: Some(tag.into()) };
        // The bidder refuses a second fingerprint. A terminal still works through the ingress relay then.
        if let Err(error) = agent.control_plane().publish(&report).await {
            tracing::warn!(%error, tag, "cannot report the WebRTC certificate");
        }
    }
    let mut sessions = Sessions::new(limit);
    loop {
        let SignalWebRtc { kind, tag, ciphertext } = events.next_of().await;
        if kind != SignalKind::Offer || !tags.contains(&tag.as_str()) {
            continue;
        }
        // An offer from before a restart is sealed to another key.
        let Ok(offer) = identity.open_json::<Offer>(&ciphertext) else { continue };
        let session = Session { agent: agent.clone(), tag, offer, certificate: certificate.clone() };
        let error = match sessions.admit(&session.offer) {
            Admission::Open => {
                sessions.spawn(session.offer.reply_to.clone(), serve(session));
                continue;
            }
            Admission::Replay => continue,
            Admission::Closed => None,
            Admission::Refuse(reason) => Some(reason),
        };
        // A rate limit on this answer must not delay the next event, which may close a session.
        runtime::spawn(async move { session.answer(&Answer { error, ..Answer::default() }).await });
    }
}

/// Returns the stored certificate, or stores a new one. A bidder publishes only the first fingerprint.
fn load_certificate(agent: &Agent, guest_path: &str) -> Result<Certificate, BoxError> {
    let path = agent.path(guest_path);
    if let Ok((certificate, private_key)) = files::read_json(&path) {
        return Ok(Certificate { certificate, private_key });
    }
    let generated = data_channels::generate_certificate()?;
    let content = serde_json::to_vec(&(&generated.certificate, &generated.private_key))?;
    if let Err(error) = files::write_with_parents(&path, &content) {
        tracing::warn!(%error, "cannot store {guest_path}");
    }
    Ok(generated)
}

impl Session {
    /// Accepts the offer's session description, and returns the guest's.
    pub(crate) async fn start_webrtc(&self) -> Result<(Peer, String), BoxError> {
        let forwarded = timeout(ANSWER_TIMEOUT, forward::open(&self.agent)).await?.unwrap_or_else(|error| {
            tracing::warn!(%error, "the bidder did not forward a UDP port");
            None
        });
        let socket = Socket::bind(None, self.offer.stun_server.as_deref()).await?;
        Peer::answer(&self.offer.sdp, self.certificate.clone(), socket, forwarded)
    }

    /// Publishes an answer, and returns whether that succeeded.
    pub(crate) async fn answer(&self, answer: &Answer) -> bool {
        let publish = async {
            let record = terminal::seal_for_tag(&self.tag, SignalKind::Answer, &self.offer.reply_to, answer)?;
            Ok::<_, BoxError>(timeout(ANSWER_TIMEOUT, self.agent.control_plane().publish(&record)).await??)
        };
        publish.await.inspect_err(|error| tracing::warn!(%error, tag = self.tag, "cannot answer an offer")).is_ok()
    }
}

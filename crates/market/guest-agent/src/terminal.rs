//! Serves root shells to the owner's browser.

mod pty;
mod relay;
mod shell;
#[cfg(test)]
mod tests;
mod transports;

use crate::Agent;
use crate::signalling::{self, Limit, Session};
use atproto::{Curve, PublicKey, SigningKey};
use ingress_relay::ClientOptions;
use market_protocol::terminal::{Answer, RelayOffer, TAG};
use pty::Login;
use runtime::BoxError;
use serde::de::IgnoredAny;
use std::net::Ipv4Addr;
use transports::Transports;

const CERTIFICATE_PATH: &str = "/var/lib/socialweb-guest-agent/terminal-certificate.json";
const LIMIT: Limit = Limit { sessions: 8, noun: "terminals" };

/// Answers offers. The feature's configuration file has no settings.
pub(crate) async fn run(agent: Agent, _: IgnoredAny) -> Result<(), BoxError> {
    signalling::listen(&agent, &[TAG], CERTIFICATE_PATH, LIMIT, serve).await
}

/// Answers an offer, and runs its session. If one transport cannot start, the answer offers only the other.
async fn serve(session: Session) {
    let Session { agent, offer, .. } = &session;
    let mut transports = Transports::default();
    let mut reply = Answer::default();
    let mut failure = None;
    if let Some(relay) = &offer.relay {
        match start_relay(agent, relay, &mut transports) {
            Ok(key) => reply.relay_key = Some(key),
            Err(error) => failure = Some(error),
        }
    }
    if !offer.sdp.is_empty() {
        match session.start_webrtc().await {
            Ok((peer, sdp)) => {
                transports.add("WebRTC", |channel| peer.carry_messages(channel.sender, channel.receiver));
                reply.sdp = sdp;
            }
            Err(error) => failure = Some(error),
        }
    }
    if reply.sdp.is_empty() && reply.relay_key.is_none() {
        reply.error = Some(failure.map_or_else(|| "the offer has no transport".into(), |error| error.to_string()));
    } else if let Some(error) = failure {
        tracing::warn!(%error, "cannot start one of a terminal's transports");
    }
    if session.answer(&reply).await {
        let passwd = std::fs::read_to_string(agent.path("/etc/passwd")).unwrap_or_default();
        transports.serve(&Login::from_passwd(&passwd)).await;
    }
}

fn start_relay(agent: &Agent, offer: &RelayOffer, transports: &mut Transports) -> Result<PublicKey, BoxError> {
    let key = SigningKey::generate(Curve::K256);
    let public_key = key.public_key();
    let mut options = ClientOptions::new(offer.url.parse()?, key, (Ipv4Addr::LOCALHOST, 0).into());
    options.localhost = agent.control_plane().address().ip();
    transports.add("relay", |channel| relay::run(options, offer.secret.clone(), channel));
    Ok(public_key)
}

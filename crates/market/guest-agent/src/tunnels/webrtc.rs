//! Connects each data channel of a WebRTC tunnel to a TCP port of the VM.

use crate::Agent;
use crate::signalling::{self, Limit, Session};
use market_protocol::terminal::Answer;
use runtime::BoxError;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::TcpStream;

const CERTIFICATE_PATH: &str = "/var/lib/socialweb-guest-agent/tunnel-certificate.json";
const LIMIT: Limit = Limit { sessions: 24, noun: "WebRTC connections" };
/// How long the requester has to open the first data channel.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(90);

/// Answers the offers for the tunnels. `ports` has the port of each tag.
pub(super) async fn run(agent: &Agent, ports: &BTreeMap<String, u16>) -> Result<(), BoxError> {
    if ports.is_empty() {
        return Ok(());
    }
    let tags: Vec<_> = ports.keys().map(String::as_str).collect();
    signalling::listen(agent, &tags, CERTIFICATE_PATH, LIMIT, |session| serve(ports[&session.tag], session)).await
}

async fn serve(port: u16, session: Session) {
    let (peer, answer) = match session.start_webrtc().await {
        Ok((peer, sdp)) => (Some(peer), Answer { sdp, ..Answer::default() }),
        Err(error) => (None, Answer { error: Some(error.to_string()), ..Answer::default() }),
    };
    let connection = peer.map(|peer| peer.into_streams(&session.tag, CONNECT_TIMEOUT));
    let (true, Some(connection)) = (session.answer(&answer).await, connection) else { return };
    while let Some(stream) = connection.accept().await {
        // The task outlives the connection, so that the port gets the bytes that have already arrived.
        runtime::spawn(async move {
            match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
                Ok(socket) => data_channels::bridge(stream, socket).await,
                Err(error) => tracing::info!(%error, port, "cannot connect to a tunnel's port"),
            }
        });
    }
}

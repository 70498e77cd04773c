//! `exec` and `attach` over SPDY. The client opens one stream per channel, and names it in the header `streamtype`.

use super::process::{Input, NodeRequest};
use crate::endpoints::streams::spdy::{Session, SpdyStream};
use bytes::Bytes;
use controller_runtime::BoxError;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use node_api::frame::{Channel, Frame};
use node_api::tunnel::ExecOptions;
use std::collections::HashMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// The version without terminal resizing.
const PROTOCOL_V2: &str = "v2.channel.k8s.io";
/// The protocol versions, in order of preference.
pub(super) const PROTOCOLS: &[&str] = &["v4.channel.k8s.io", "v3.channel.k8s.io", PROTOCOL_V2];
const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The client's streams, by type.
type Streams = HashMap<&'static str, SpdyStream>;

/// Serves a connection until the client closes it.
pub(super) async fn serve(
    upgrade: OnUpgrade,
    protocol: &str,
    options: ExecOptions,
    request: NodeRequest,
) -> Result<(), BoxError> {
    let stream_types = [
        ("error", true),
        ("stdin", options.stdin),
        ("stdout", options.stdout),
        ("stderr", options.stderr),
        ("resize", options.tty && protocol != PROTOCOL_V2),
    ];
    let expected: Vec<&str> = stream_types.iter().filter_map(|(name, is_used)| is_used.then_some(*name)).collect();
    let limits = request.hub.options;
    let session =
        Session { max_streams: stream_types.len(), queue_capacity: limits.queue, idle_timeout: limits.idle_timeout };
    let (stream_sender, mut new_streams) = mpsc::channel(stream_types.len());
    let connection = TokioIo::new(upgrade.await?);
    let command = async {
        let streams =
            tokio::time::timeout(STREAM_CREATION_TIMEOUT, accept_streams(&mut new_streams, &expected)).await??;
        new_streams.close();
        relay(streams, protocol, request).await;
        // The session still has to write the queued output.
        std::future::pending().await
    };
    tokio::select! { result = session.serve(connection, stream_sender) => result, result = command => result }
}

async fn accept_streams(
    new_streams: &mut mpsc::Receiver<SpdyStream>,
    expected: &[&'static str],
) -> Result<Streams, BoxError> {
    let mut streams = Streams::new();
    while streams.len() < expected.len() {
        let stream = new_streams.recv().await.ok_or("the client closed the connection")?;
        match expected.iter().find(|name| stream.header("streamtype") == Some(name)) {
            Some(name) => drop(streams.insert(name, stream)),
            None => stream.output().finish().await,
        }
    }
    Ok(streams)
}

/// Relays data in both directions until the process exits, and then closes the output streams.
async fn relay(mut streams: Streams, protocol: &str, request: NodeRequest) {
    let (input, mut output) = request.start().await;
    let (stdin, resize) = (streams.remove("stdin"), streams.remove("resize"));
    let outputs: HashMap<_, _> = streams.into_iter().map(|(name, stream)| (name, stream.output())).collect();
    let to_node = async {
        tokio::join!(forward_stdin(stdin, &input), forward_terminal_sizes(resize, &input));
        std::future::pending().await
    };
    let to_client = async {
        loop {
            let Frame { channel, payload } = output.next(protocol).await;
            let stream_type = match channel {
                Channel::Stdout => "stdout",
                Channel::Stderr => "stderr",
                Channel::Error => "error",
                _ => continue,
            };
            if let Some(stream) = outputs.get(stream_type) {
                stream.send(payload).await;
            }
            if channel == Channel::Error {
                return;
            }
        }
    };
    tokio::select! { () = to_client => {}, () = to_node => {} }
    for stream in outputs.into_values() {
        stream.finish().await;
    }
}

async fn forward_stdin(stream: Option<SpdyStream>, input: &Input) {
    let Some(mut stream) = stream else { return };
    while let Some(data) = stream.input.recv().await {
        input.send(Channel::Stdin, data).await;
    }
    input.send(Channel::Close, Bytes::from_static(&[Channel::Stdin as u8])).await;
}

/// Each size is one line of JSON.
async fn forward_terminal_sizes(stream: Option<SpdyStream>, input: &Input) {
    let Some(mut stream) = stream else { return };
    while let Some(data) = stream.input.recv().await {
        for line in data.split(|byte| *byte == b'\n') {
            input.send(Channel::Resize, data.slice_ref(line)).await;
        }
    }
}

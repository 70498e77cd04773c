//! `exec` and `attach` over WebSocket. The first byte of each message selects a channel, such as standard input.

use super::process::NodeRequest;
use crate::endpoints::streams::websocket::{self, ChannelCodec, Handshake, Heartbeat};
use controller_runtime::BoxError;
use futures_util::StreamExt;
use node_api::frame::{Channel, Frame};

/// The first version in which the client can close standard input.
const PROTOCOL_V5: &str = "v5.channel.k8s.io";
/// The subprotocols, in order of preference.
pub(super) const PROTOCOLS: &[&str] = &[
    PROTOCOL_V5,
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
    websocket::NO_PROTOCOL,
];

/// Relays data in both directions until the process exits or the client disconnects.
pub(super) async fn serve(handshake: Handshake, request: NodeRequest) -> Result<(), BoxError> {
    let protocol = handshake.protocol.clone();
    let codec = ChannelCodec::for_protocol(&protocol);
    let (mut sink, mut source) = handshake.socket(request.hub.options.max_message_bytes).await?.split();
    let (input, mut output) = request.start().await;
    let mut has_input = false;
    let to_node = async {
        while let Some((channel, payload)) = codec.receive(&mut source).await? {
            has_input |= channel == 0;
            match channel {
                0 => input.send(Channel::Stdin, payload).await,
                4 => input.send(Channel::Resize, payload).await,
                255 if protocol == PROTOCOL_V5 => input.send(Channel::Close, payload).await,
                _ => {}
            }
        }
        Ok::<(), BoxError>(())
    };
    let to_client = async {
        let mut heartbeat = Heartbeat::new(protocol == PROTOCOL_V5);
        loop {
            let Frame { channel, payload } = heartbeat.during(&mut sink, output.next(&protocol)).await?;
            if !payload.is_empty() {
                heartbeat.send(&mut sink, codec.encode(channel as u8, &payload)).await?;
            }
            if channel == Channel::Error {
                return Ok::<(), BoxError>(());
            }
        }
    };
    let has_exited = tokio::select! {
        result = to_client => result.map(|()| true)?,
        result = to_node => result.map(|()| false)?,
    };
    drop(input);
    if has_exited {
        return websocket::close(sink, source).await;
    }
    let discard_output = async {
        if has_input {
            while output.next(&protocol).await.channel != Channel::Error {}
        }
    };
    websocket::acknowledge_close(sink, discard_output).await;
    Ok(())
}

//! Port forwarding over plain WebSocket channels, as the Python, JavaScript and Rust clients use it.
//!
//! The query lists the ports, and the server opens one connection to each. The port at index `i` has the data channel
//! `2i` and the error channel `2i + 1`. The first message on each channel is the port number, in little-endian order.

use super::Destination;
use crate::endpoints::streams::websocket::{self, ChannelCodec, Handshake};
use crate::request::RequestInfo;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::BoxError;
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use http_body_util::BodyExt;
use std::convert::Infallible;
use std::num::NonZeroU16;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The base64 subprotocol encodes a channel number as one ASCII character.
const MAX_PORTS: usize = 32;

/// A channel number and a payload for the client.
type ChannelMessage = (u8, Bytes);

/// Reads the query parameter `ports`, which may be repeated or separated by commas.
pub(super) fn parse_ports(info: &RequestInfo) -> Result<Vec<u16>, ApiError> {
    let values = info.query.iter().filter(|(name, _)| name == "ports").flat_map(|(_, value)| value.split(','));
    let ports: Result<Vec<u16>, _> = values.map(|port| port.parse().map(NonZeroU16::get)).collect();
    ports.ok().filter(|ports| (1..=MAX_PORTS).contains(&ports.len())).ok_or_else(|| {
        ApiError::bad_request(format!("the query parameter \"ports\" must list 1 to {MAX_PORTS} port numbers"))
    })
}

/// Serves a WebSocket until the client disconnects or all forwarded connections have ended.
pub(super) async fn serve(
    handshake: Handshake,
    destination: Arc<Destination>,
    ports: Vec<u16>,
) -> Result<(), BoxError> {
    let _stream_guard = destination.hub.begin_stream(&destination.cluster);
    let (codec, limits) = (ChannelCodec::for_protocol(&handshake.protocol), destination.hub.options);
    let (mut sink, mut source) = handshake.socket(limits.max_message_bytes).await?.split();
    let (output, mut messages) = mpsc::channel::<ChannelMessage>(limits.queue);
    let (mut inputs, mut connections) = (Vec::new(), Vec::new());
    for (port, data_channel) in ports.into_iter().zip((0..).step_by(2)) {
        for channel in [data_channel, data_channel + 1] {
            sink.send(codec.encode(channel, &port.to_le_bytes())).await?;
        }
        let (input_sender, input) = mpsc::channel(limits.queue);
        inputs.push(input_sender);
        connections.push(forward(&destination, port, data_channel, input, output.clone()));
    }
    drop(output);
    let to_node = async {
        while let Some((channel, payload)) = codec.receive(&mut source).await? {
            if let Some(input) = inputs.get(usize::from(channel / 2)).filter(|_| channel.is_multiple_of(2)) {
                let _ = input.send(payload).await;
            }
        }
        Ok::<(), BoxError>(())
    };
    // The end of the connections closes `messages`.
    let mut from_node = std::pin::pin!(async {
        join_all(connections).await;
        std::future::pending::<Infallible>().await
    });
    let to_client = async {
        while let Some((channel, payload)) = tokio::time::timeout(limits.idle_timeout, messages.recv()).await? {
            sink.send(codec.encode(channel, &payload)).await?;
        }
        Ok::<(), BoxError>(())
    };
    let has_output_ended = tokio::select! {
        result = to_client => result.map(|()| true)?,
        result = to_node => result.map(|()| false)?,
        never = &mut from_node => match never {},
    };
    drop(inputs);
    if has_output_ended {
        return websocket::close(sink, source).await;
    }
    let discard_output = async { while messages.recv().await.is_some() {} };
    tokio::select! {
        () = websocket::acknowledge_close(sink, discard_output) => Ok(()),
        never = from_node => match never {},
    }
}

/// Forwards one connection, and reports a failure on its error channel.
async fn forward(
    destination: &Destination,
    port: u16,
    data_channel: u8,
    input: mpsc::Receiver<Bytes>,
    output: mpsc::Sender<ChannelMessage>,
) {
    let copy = async {
        let mut from_pod = destination.connect(port, input).await?.into_data_stream();
        while let Some(data) = from_pod.next().await.transpose()? {
            if !data.is_empty() {
                output.send((data_channel, data)).await?;
            }
        }
        Ok::<(), BoxError>(())
    };
    if let Err(error) = copy.await {
        let message = format!("error forwarding port {port} to pod {}: {error}", destination.pod);
        let _ = output.send((data_channel + 1, message.into())).await;
    }
}

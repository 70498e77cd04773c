//! The standard streams of a process in a container, as the node relays them for `exec` and `attach`.

use crate::backends::tunnel::TunnelHub;
use apimachinery::status::ApiError;
use bytes::{Bytes, BytesMut};
use controller_runtime::BoxError;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use node_api::frame::{Channel, Frame};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};

/// An `exec` or `attach` request that has not been sent to the node yet.
pub(super) struct NodeRequest {
    pub(super) hub: Arc<TunnelHub>,
    pub(super) cluster: String,
    pub(super) node: String,
    pub(super) path: String,
}

impl NodeRequest {
    /// Sends the request. If the node rejects it, the output consists of that error.
    pub(super) async fn start(self) -> (Input, Output) {
        let (sender, receiver) = mpsc::channel(self.hub.options.queue);
        let body = self.hub.open_stream(&self.cluster, &self.node, &self.path, receiver).await;
        let input_sent = Arc::new(Notify::new());
        let input = Input { sender, sent: input_sent.clone() };
        (input, Output { body, buffer: BytesMut::new(), idle_timeout: self.hub.options.idle_timeout, input_sent })
    }
}

/// Sends standard input and terminal sizes to the process.
pub(super) struct Input {
    sender: mpsc::Sender<Bytes>,
    sent: Arc<Notify>,
}

impl Input {
    /// Discards the data if the process has stopped reading.
    pub(super) async fn send(&self, channel: Channel, payload: Bytes) {
        if !payload.is_empty() {
            let mut encoded = BytesMut::new();
            Frame { channel, payload }.encode(&mut encoded);
            let _ = self.sender.send(encoded.freeze()).await;
            self.sent.notify_one();
        }
    }
}

/// Receives the output of the process.
pub(super) struct Output {
    body: Result<Incoming, ApiError>,
    buffer: BytesMut,
    idle_timeout: Duration,
    /// Restarts the idle timeout.
    input_sent: Arc<Notify>,
}

impl Output {
    /// Returns the next frame. The last one is on [`Channel::Error`], and holds the result in the format of `protocol`.
    pub(super) async fn next(&mut self, protocol: &str) -> Frame {
        let status = match self.read_frame().await {
            Ok(frame) if frame.channel != Channel::Error => return frame,
            Ok(frame) => frame.payload,
            Err(error) => {
                let error = error
                    .downcast::<ApiError>()
                    .map_or_else(|error| ApiError::internal(runtime::error_chain(&*error)), |error| *error);
                error.to_status().to_string().into()
            }
        };
        // Before version 4, the result is an error message instead of a JSON `Status`, and is empty on success.
        let expects_status = protocol.starts_with("v4.") || protocol.starts_with("v5.");
        Frame { channel: Channel::Error, payload: if expects_status { status } else { status_message(&status) } }
    }

    async fn read_frame(&mut self) -> Result<Frame, BoxError> {
        let body = self.body.as_mut().map_err(|error| error.clone())?;
        loop {
            if let Some(frame) = Frame::decode(&mut self.buffer)? {
                return Ok(frame);
            }
            let chunk = tokio::select! {
                chunk = body.frame() => chunk,
                () = self.input_sent.notified() => continue,
                () = tokio::time::sleep(self.idle_timeout) => return Err("the stream was idle for too long".into()),
            };
            if let Ok(data) = chunk.ok_or("the node ended the stream without an exit status")??.into_data() {
                self.buffer.extend_from_slice(&data);
            }
        }
    }
}

fn status_message(status: &[u8]) -> Bytes {
    let status: Value = serde_json::from_slice(status).unwrap_or_default();
    status["message"].as_str().unwrap_or_default().to_owned().into()
}

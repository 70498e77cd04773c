//! `exec` and `attach`: bridges the WebSocket remote command protocol (v5 and v4) to a node's frame stream.

use super::pod::{Target, flag};
use super::websocket::{self, Handshake, Socket};
use crate::backends::tunnel::TunnelHub;
use crate::connect::ConnectHandler;
use crate::request::RequestContext;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use controller_runtime::{Body, BoxError};
use futures_util::stream::{self, SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use http::{Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use node_api::frame::{Channel, Frame};
use node_api::tunnel::ExecOptions;
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

const PROTOCOL_V5: &str = "v5.channel.k8s.io";
const PROTOCOL_V4: &str = "v4.channel.k8s.io";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Exec,
    Attach,
}

/// Serves `exec` and `attach`.
pub(super) struct RemoteCommand {
    pub(super) hub: Arc<TunnelHub>,
    pub(super) verb: Verb,
}

#[async_trait]
impl ConnectHandler for RemoteCommand {
    async fn connect(
        &self,
        context: &RequestContext,
        pod: Value,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let target = Target::new(context, &pod)?;
        let options = parse_options(context, self.verb)?;
        let container = target.container(context.info.query("container"))?;
        let node = target.node()?;
        if !websocket::is_requested(request.headers()) {
            return Err(ApiError::bad_request(
                "you must specify at least 1 of the protocols: Upgrade request required",
            ));
        }
        let handshake = Handshake::new(&mut request, &[PROTOCOL_V5, PROTOCOL_V4])?;
        let verb = if self.verb == Verb::Exec { "exec" } else { "attach" };
        let (input, body) = mpsc::channel::<Bytes>(self.hub.options.queue);
        let body = stream::unfold(body, |mut body| async move {
            let bytes = body.recv().await?;
            Some((Ok::<_, BoxError>(hyper::body::Frame::data(bytes)), body))
        });
        let request = Request::post(target.path(verb, Some(&container), &options))
            .body(BodyExt::boxed_unsync(StreamBody::new(body)))
            .map_err(ApiError::internal)?;
        // Complete the handshake without waiting for the node. If it failed, kubectl would fall back to SPDY and report
        // that attempt's error instead. Errors from the node are sent on the error channel.
        let response = handshake.response();
        let hub = Arc::clone(&self.hub);
        let (cluster, node) = (target.cluster.to_owned(), node.to_owned());
        runtime::spawn(async move {
            let limits = hub.options;
            let is_v5 = handshake.protocol == PROTOCOL_V5;
            let session = async {
                let node_response = hub.send(&cluster, &node, request).await;
                let socket = handshake.socket(limits.max_message_bytes).await?;
                match node_response {
                    Ok(node_response) => {
                        relay(socket, input, node_response.into_body(), is_v5, limits.idle_timeout).await
                    }
                    Err(cause) => reject(socket, &cause).await,
                }
            };
            if let Err(error) = session.await {
                tracing::debug!(error = runtime::error_chain(&*error), "a remote command's connection ended");
            }
        });
        Ok(response)
    }
}

/// Reads `PodExecOptions` or `PodAttachOptions` from the query.
fn parse_options(context: &RequestContext, verb: Verb) -> Result<ExecOptions, ApiError> {
    let command: Vec<String> =
        context.info.query.iter().filter(|(name, _)| name == "command").map(|(_, value)| value.clone()).collect();
    let options = ExecOptions {
        stdin: flag(context, "stdin"),
        stdout: flag(context, "stdout"),
        stderr: flag(context, "stderr"),
        tty: flag(context, "tty"),
        command: if verb == Verb::Exec { command } else { Vec::new() },
    };
    if verb == Verb::Exec && options.command.is_empty() {
        return Err(ApiError::bad_request("you must specify at least one command for the container"));
    }
    if !(options.stdin || options.stdout || options.stderr) {
        return Err(ApiError::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    if options.tty && options.stderr {
        return Err(ApiError::bad_request("tty and stderr cannot both be true"));
    }
    Ok(options)
}

/// Sends an error on the error channel and closes the connection.
async fn reject(mut socket: Socket, error: &ApiError) -> Result<(), BoxError> {
    let mut message = vec![Channel::Error as u8];
    serde_json::to_writer(&mut message, &error.to_status())?;
    socket.send(Message::Binary(message.into())).await?;
    let close = CloseFrame { code: CloseCode::Normal, reason: "".into() };
    socket.send(Message::Close(Some(close))).await?;
    Ok(socket.close(None).await?)
}

/// Relays frames in both directions until the command exits or the client disconnects.
async fn relay(
    socket: Socket,
    input: mpsc::Sender<Bytes>,
    output: Incoming,
    is_v5: bool,
    idle_timeout: std::time::Duration,
) -> Result<(), BoxError> {
    let (sink, source) = socket.split();
    // When either direction ends, the other is dropped, which closes both the WebSocket and the node's stream.
    tokio::select! {
        result = relay_to_client(sink, output, idle_timeout) => result,
        result = relay_to_node(source, input, is_v5) => match result {
            Ok(never) => match never {},
            Err(error) => Err(error),
        },
    }
}

async fn relay_to_node(
    mut source: SplitStream<Socket>,
    input: mpsc::Sender<Bytes>,
    is_v5: bool,
) -> Result<std::convert::Infallible, BoxError> {
    loop {
        let message = source.next().await.ok_or("the client closed the connection")??;
        let data = match message {
            Message::Binary(data) => data,
            Message::Text(text) => Bytes::from(text),
            Message::Close(_) => return Err("the client closed the connection".into()),
            _ => continue,
        };
        let Some((&channel, _)) = data.split_first() else { continue };
        let channel = match channel {
            0 => Channel::Stdin,
            4 => Channel::Resize,
            255 if is_v5 => Channel::Close,
            _ => continue,
        };
        let payload = data.slice(1..);
        if payload.is_empty() {
            continue;
        }
        // The frame header takes five bytes.
        let mut bytes = BytesMut::with_capacity(payload.len() + 5);
        Frame { channel, payload }.encode(&mut bytes);
        if input.send(bytes.freeze()).await.is_err() {
            // The command has stopped reading. Its exit status arrives in `relay_to_client`.
            std::future::pending::<()>().await;
        }
    }
}

async fn relay_to_client(
    mut sink: SplitSink<Socket, Message>,
    mut output: Incoming,
    idle_timeout: std::time::Duration,
) -> Result<(), BoxError> {
    let mut buffer = BytesMut::new();
    loop {
        while let Some(frame) = Frame::decode(&mut buffer)? {
            let mut message = BytesMut::with_capacity(frame.payload.len() + 1);
            message.extend_from_slice(&[frame.channel as u8]);
            message.extend_from_slice(&frame.payload);
            let is_exit_status = frame.channel == Channel::Error;
            sink.send(Message::Binary(message.freeze())).await?;
            if is_exit_status {
                let close = CloseFrame { code: CloseCode::Normal, reason: "".into() };
                sink.send(Message::Close(Some(close))).await?;
                return Ok(sink.close().await?);
            }
        }
        let next = tokio::time::timeout(idle_timeout, output.frame()).await.map_err(|_| "idle for too long")?;
        match next {
            Some(frame) => {
                if let Ok(data) = frame?.into_data() {
                    buffer.extend_from_slice(&data);
                }
            }
            None => {
                let close = CloseFrame { code: CloseCode::Error, reason: "the node ended the stream".into() };
                sink.send(Message::Close(Some(close))).await?;
                return Err("the node ended the stream without a status".into());
            }
        }
    }
}

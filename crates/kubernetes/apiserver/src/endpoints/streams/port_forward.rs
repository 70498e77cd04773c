//! The `portforward` subresource of Pods. kubectl uses SPDY, and opens one error stream and one data stream for each
//! forwarded connection. Other clients use [`channels`].

mod channels;

use super::pod::Target;
use super::spawn_session;
use super::spdy::{self, Session, SpdyStream};
use super::websocket::{self, Handshake, Socket};
use crate::backends::tunnel::TunnelHub;
use crate::connect::ConnectHandler;
use crate::request::RequestContext;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::{SinkExt, StreamExt};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::tungstenite::Message;

/// Subprotocol of a WebSocket that carries SPDY (KEP-4006).
const SPDY_OVER_WEBSOCKET: &str = "SPDY/3.1+portforward.k8s.io";
const WEBSOCKET_PROTOCOLS: &[&str] =
    &[SPDY_OVER_WEBSOCKET, "v4.channel.k8s.io", "v4.base64.channel.k8s.io", websocket::NO_PROTOCOL];
const SPDY_PROTOCOL: &str = "portforward.k8s.io";
const PIPE_BYTES: usize = 64 * 1024;

pub(super) struct PortForward(pub(super) Arc<TunnelHub>);

/// The Pod of a port-forward session.
struct Destination {
    hub: Arc<TunnelHub>,
    cluster: String,
    node: String,
    /// The path of the request to the Pod's node: `/portforward/<namespace>/<pod>/<uid>`.
    path: String,
    pod: String,
}

#[async_trait]
impl ConnectHandler for PortForward {
    async fn connect(
        &self,
        context: &RequestContext,
        pod: Value,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let target = Target::new(context, &pod)?;
        let destination = Arc::new(Destination {
            hub: self.0.clone(),
            cluster: target.cluster.to_owned(),
            node: target.node()?.to_owned(),
            path: format!("/portforward/{}/{}/{}", target.namespace, target.name, target.uid),
            pod: target.name.to_owned(),
        });
        let limits = self.0.options;
        if websocket::is_requested(request.headers()) {
            let handshake = Handshake::new(&mut request, WEBSOCKET_PROTOCOLS)?;
            let response = handshake.response();
            if handshake.protocol != SPDY_OVER_WEBSOCKET {
                spawn_session(channels::serve(handshake, destination, channels::parse_ports(&context.info)?));
                return Ok(response);
            }
            spawn_session(async move {
                let socket = handshake.socket(limits.max_message_bytes).await?;
                let (spdy_pipe, websocket_pipe) = tokio::io::duplex(PIPE_BYTES);
                tokio::select! {
                    result = bridge_websocket(socket, websocket_pipe) => result,
                    result = destination.serve(spdy_pipe) => result,
                }
            });
            return Ok(response);
        }
        let (_, response) = spdy::negotiate(request.headers(), &[SPDY_PROTOCOL])?;
        let upgrade = hyper::upgrade::on(&mut request);
        spawn_session(async move { destination.serve(TokioIo::new(upgrade.await?)).await });
        Ok(response)
    }
}

/// Copies bytes between a WebSocket and `pipe` in both directions.
async fn bridge_websocket(socket: Socket, pipe: DuplexStream) -> Result<(), BoxError> {
    let (mut sink, mut source) = socket.split();
    let (mut reader, mut writer) = tokio::io::split(pipe);
    let from_client = async {
        while let Some(message) = source.next().await {
            match message? {
                Message::Binary(data) => writer.write_all(&data).await?,
                Message::Close(_) => break,
                _ => {}
            }
        }
        Ok(())
    };
    let to_client = async {
        let mut buffer = vec![0; PIPE_BYTES];
        loop {
            let length = reader.read(&mut buffer).await?;
            if length == 0 {
                sink.close().await?;
                return Ok(());
            }
            sink.send(Message::Binary(Bytes::copy_from_slice(&buffer[..length]))).await?;
        }
    };
    tokio::select! { result = from_client => result, result = to_client => result }
}

impl Destination {
    /// Connects to a port of the Pod. Sends it the data from `input`, and returns the data that it sends back.
    async fn connect(&self, port: u16, input: mpsc::Receiver<Bytes>) -> Result<Incoming, ApiError> {
        self.hub.open_stream(&self.cluster, &self.node, &format!("{}?port={port}", self.path), input).await
    }

    /// Serves one client's SPDY connection.
    async fn serve<IO>(self: Arc<Self>, io: IO) -> Result<(), BoxError>
    where
        IO: tokio::io::AsyncRead + tokio::io::AsyncWrite,
    {
        let _stream_guard = self.hub.begin_stream(&self.cluster);
        let limits = self.hub.options;
        let (stream_sender, mut stream_receiver) = mpsc::channel::<SpdyStream>(limits.queue);
        let session = Session {
            max_streams: 2 * limits.max_forwards,
            queue_capacity: limits.queue,
            idle_timeout: limits.idle_timeout,
        };
        let forward_permits = Arc::new(Semaphore::new(limits.max_forwards));
        let mut tasks = tokio::task::JoinSet::new();
        let dispatch = async {
            // Error streams by request ID. The client opens each one before its data stream.
            let mut error_streams: HashMap<String, SpdyStream> = HashMap::new();
            while let Some(stream) = stream_receiver.recv().await {
                let request_id = stream.header("requestid").or(stream.header("port")).unwrap_or_default().to_owned();
                match stream.header("streamtype") {
                    Some("error") if error_streams.len() < limits.max_forwards => {
                        error_streams.insert(request_id, stream);
                    }
                    Some("data") => {
                        let Some(error) = error_streams.remove(&request_id) else {
                            stream.output().finish().await;
                            continue;
                        };
                        let permit = forward_permits.clone().acquire_owned().await?;
                        let this = self.clone();
                        tasks.spawn(async move {
                            this.forward(stream, error).await;
                            drop(permit);
                        });
                        while tasks.try_join_next().is_some() {}
                    }
                    _ => stream.output().finish().await,
                }
            }
            Ok::<(), BoxError>(())
        };
        // Returning drops the tasks, which closes their connections.
        tokio::select! { result = session.serve(io, stream_sender) => result, result = dispatch => result }
    }

    /// Forwards one connection, and reports a failure on its error stream.
    async fn forward(&self, data_stream: SpdyStream, error_stream: SpdyStream) {
        let output = data_stream.output();
        let failure = self.relay(data_stream).await.err();
        output.finish().await;
        let error_output = error_stream.output();
        if let Some(message) = failure {
            error_output
                .send(Bytes::from(format!("error forwarding port to pod {}: {}", self.pod, message.message)))
                .await;
        }
        error_output.finish().await;
    }

    async fn relay(&self, data: SpdyStream) -> Result<(), ApiError> {
        let port = data.header("port").and_then(|port| port.parse::<u16>().ok()).filter(|port| *port > 0);
        let port = port.ok_or_else(|| ApiError::bad_request("the port header is not a port"))?;
        let output = data.output();
        let SpdyStream { input, is_finished, .. } = data;
        let was_reset = Arc::new(AtomicBool::new(false));
        let is_reset = {
            let (is_finished, was_reset) = (is_finished.clone(), was_reset.clone());
            move || {
                let is_reset = !is_finished.load(Ordering::Acquire);
                was_reset.store(is_reset, Ordering::Release);
                is_reset
            }
        };
        let path = format!("{}?port={port}", self.path);
        let download = async {
            let mut from_pod =
                self.hub.open_stream_with_reset(&self.cluster, &self.node, &path, input, is_reset).await?;
            while let Some(frame) = from_pod.frame().await {
                if let Ok(bytes) = frame.map_err(ApiError::internal)?.into_data()
                    && !output.send(bytes).await
                {
                    return Ok(());
                }
            }
            // After the Pod has closed the connection, kubectl ends its stream with a reset.
            is_finished.store(true, Ordering::Release);
            Ok::<(), ApiError>(())
        };
        let result = download.await;
        // kubectl ends the whole session after a message on an error stream.
        if was_reset.load(Ordering::Acquire) { Ok(()) } else { result }
    }
}

//! `portforward`. For each connection to a Pod's port, the client opens one SPDY error stream and one data stream.

use super::pod::Target;
use super::spdy::{Session, SpdyStream};
use super::websocket::{self, Handshake, Socket};
use crate::backends::tunnel::{TunnelHub, switching_protocols};
use crate::connect::ConnectHandler;
use crate::request::RequestContext;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::{SinkExt, StreamExt, stream};
use http::{HeaderName, Request, Response, header};
use http_body_util::{BodyExt, StreamBody};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::tungstenite::Message;

/// Subprotocol of a WebSocket that carries SPDY (KEP-4006).
const WEBSOCKET_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const SPDY: &str = "SPDY/3.1";
const PROTOCOL: &str = "portforward.k8s.io";
const PROTOCOL_HEADER: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const PIPE_BYTES: usize = 64 * 1024;

pub(super) struct PortForward(pub(super) Arc<TunnelHub>);

/// The Pod of a port-forward session.
struct Destination {
    hub: Arc<TunnelHub>,
    cluster: String,
    node: String,
    /// The path of the tunnel request: `/portforward/<namespace>/<pod>/<uid>`.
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
            let handshake = Handshake::new(&mut request, &[WEBSOCKET_PROTOCOL])?;
            let response = handshake.response();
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
        let header_value = |name: HeaderName| request.headers().get(name).and_then(|value| value.to_str().ok());
        if !header_value(header::UPGRADE).is_some_and(|value| value.eq_ignore_ascii_case(SPDY)) {
            return Err(ApiError::bad_request("Upgrade request required"));
        }
        if header_value(PROTOCOL_HEADER).is_some_and(|value| value.split(',').all(|offered| offered.trim() != PROTOCOL))
        {
            return Err(ApiError::new(
                403,
                "Forbidden",
                format!("unable to negotiate protocol: server supports [{PROTOCOL}]"),
            ));
        }
        let upgrade = hyper::upgrade::on(&mut request);
        spawn_session(async move { destination.serve(TokioIo::new(upgrade.await?)).await });
        Ok(switching_protocols(SPDY, &[(PROTOCOL_HEADER, PROTOCOL)]))
    }
}

fn spawn_session(work: impl Future<Output = Result<(), BoxError>> + Send + 'static) {
    runtime::spawn(async move {
        if let Err(error) = work.await {
            tracing::debug!(error = runtime::error_chain(&*error), "a port-forward's connection ended");
        }
    });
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
    /// Serves one client's SPDY connection.
    async fn serve<IO>(self: Arc<Self>, io: IO) -> Result<(), BoxError>
    where
        IO: tokio::io::AsyncRead + tokio::io::AsyncWrite,
    {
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
        let input = stream::unfold(data.input, |mut input| async move {
            let bytes = input.recv().await?;
            Some((Ok::<_, BoxError>(hyper::body::Frame::data(bytes)), input))
        });
        let request = Request::post(format!("{}?port={port}", self.path))
            .body(BodyExt::boxed_unsync(StreamBody::new(input)))
            .map_err(ApiError::internal)?;
        let mut node_response = self.hub.send(&self.cluster, &self.node, request).await?.into_body();
        while let Some(frame) = node_response.frame().await {
            if let Ok(bytes) = frame.map_err(ApiError::internal)?.into_data()
                && !output.send(bytes).await
            {
                break;
            }
        }
        Ok(())
    }
}

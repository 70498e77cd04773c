//! Connects to a relay and registers a key.

use super::ClientOptions;
use crate::frame::{Close, Frame, printable};
use crate::registration::{self, GET_NONCE, NonceRequest, NonceResponse, Registration, SUBSCRIBE};
use crate::{Io, session};
use bytes::Bytes;
use futures_util::StreamExt;
use http::{Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use runtime::BoxError;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

const MAX_NONCE_RESPONSE_BYTES: usize = 64 << 10;

pub(super) type Socket = WebSocketStream<Box<dyn Io>>;

pub(super) struct Connector<'a> {
    options: &'a ClientOptions,
    tls: Option<TlsConnector>,
}

impl<'a> Connector<'a> {
    pub(super) fn new(options: &'a ClientOptions) -> Self {
        Self { options, tls: options.relay.is_https().then(|| tls_connector(&options.extra_roots)) }
    }

    /// Registers with a new nonce, and returns the WebSocket once the relay has confirmed the registration.
    pub(super) async fn register(&self) -> Result<Socket, BoxError> {
        let ClientOptions { relay, key, .. } = self.options;
        let registration = Registration::sign(key, self.fetch_nonce().await?)?;
        let query = url::form_urlencoded::Serializer::new(String::new())
            .append_pair("registration", &json!(registration).to_string())
            .append_pair("did", &key.public_key().to_string())
            .append_pair("service_auth", registration::token(key, relay, SUBSCRIBE).expose())
            .append_pair("streams", "1")
            .finish();
        // The scheme is not sent, and `connect` has already added TLS.
        let url = format!("ws://{}/xrpc/{SUBSCRIBE}?{query}", relay.authority());
        let connection = self.connect().await?;
        let (mut socket, _) =
            tokio_tungstenite::client_async_with_config(url, connection, Some(session::socket_config())).await?;
        while let Some(message) = socket.next().await {
            match message? {
                Message::Text(text) if matches!(Frame::decode(text.as_bytes()), Some(Frame::Registered { .. })) => {
                    return Ok(socket);
                }
                Message::Close(close) => {
                    return Err(format!("the relay refused the registration: {}", Close::from(close)).into());
                }
                _ => {}
            }
        }
        Err("the relay closed the connection".into())
    }

    async fn fetch_nonce(&self) -> Result<String, BoxError> {
        let ClientOptions { relay, key, .. } = self.options;
        let input = json!(NonceRequest { key: key.public_key(), signatures: Vec::new() });
        let request = Request::post(format!("/xrpc/{GET_NONCE}"))
            .header(header::HOST, relay.authority())
            .header(header::AUTHORIZATION, format!("Bearer {}", registration::token(key, relay, GET_NONCE).expose()))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(input.to_string())))?;
        let (head, body) = send(self.connect().await?, request, MAX_NONCE_RESPONSE_BYTES).await?.into_parts();
        match serde_json::from_slice::<NonceResponse>(&body) {
            Ok(response) if head.status.is_success() => Ok(response.nonce),
            _ => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                let message = error["message"].as_str().unwrap_or("check that the URL is that of an ingress relay");
                Err(format!("the relay issued no nonce (status {}): {}", head.status, printable(message)).into())
            }
        }
    }

    async fn connect(&self) -> Result<Box<dyn Io>, BoxError> {
        let relay = &self.options.relay;
        let stream = if relay.is_localhost() {
            TcpStream::connect((self.options.localhost, relay.port())).await
        } else {
            TcpStream::connect((relay.domain(), relay.port())).await
        };
        let stream = stream.map_err(|error| format!("cannot connect to {relay}: {error}"))?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            Some(tls) => Box::new(tls.connect(ServerName::try_from(relay.domain().to_owned())?, stream).await?),
            None => Box::new(stream),
        })
    }
}

/// Sends one HTTP request over a new connection, and reads a response of at most `limit` bytes.
pub(super) async fn send(
    connection: Box<dyn Io>,
    request: Request<Full<Bytes>>,
    limit: usize,
) -> Result<http::Response<Bytes>, BoxError> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
    // The task ends when the sender and the response are dropped.
    runtime::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, limit).collect().await?;
    Ok(http::Response::from_parts(head, body.to_bytes()))
}

pub(crate) fn tls_connector(extra_roots: &[CertificateDer<'static>]) -> TlsConnector {
    let mut roots = rustls::RootCertStore::empty();
    roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.add_parsable_certificates(extra_roots.iter().cloned());
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    Arc::new(config).into()
}

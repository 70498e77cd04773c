//! Connects to a relay and registers a key.

use super::ClientOptions;
use crate::frame::{Close, Frame, printable};
use crate::registration::{self, GET_NONCE, NonceRequest, NonceResponse, Registration, SUBSCRIBE};
use crate::session::{self, Side};
use bytes::Bytes;
use futures_util::StreamExt;
use http::{Request, header};
use http_body_util::Full;
use runtime::BoxError;
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use transport::tcp::Stream;
use transport::{http1, roots, tls};

const MAX_NONCE_RESPONSE_BYTES: usize = 64 << 10;

pub(super) type Socket = WebSocketStream<Box<dyn Stream>>;

/// A connection whose registration the relay has confirmed.
pub(super) struct Registered {
    pub(super) socket: Socket,
    pub(super) has_streams: bool,
}

pub(super) struct Connector<'a> {
    options: &'a ClientOptions,
    tls: Option<Arc<ClientConfig>>,
}

impl<'a> Connector<'a> {
    pub(super) fn new(options: &'a ClientOptions) -> Self {
        Self { options, tls: options.relay.is_https().then(|| tls_config(&options.extra_roots)) }
    }

    /// Registers with a new nonce, and returns the WebSocket once the relay has confirmed the registration.
    pub(super) async fn register(&self) -> Result<Registered, BoxError> {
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
        let config = session::socket_config(Side::Subscriber);
        let (mut socket, _) = tokio_tungstenite::client_async_with_config(url, connection, Some(config)).await?;
        while let Some(message) = socket.next().await {
            match message? {
                Message::Text(text) => {
                    if let Some(Frame::Registered { streams, .. }) = Frame::decode(text.as_bytes()) {
                        return Ok(Registered { socket, has_streams: streams });
                    }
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
        let (head, body) = http1::fetch(self.connect().await?, request, MAX_NONCE_RESPONSE_BYTES).await?.into_parts();
        match serde_json::from_slice::<NonceResponse>(&body) {
            Ok(response) if head.status.is_success() => Ok(response.nonce),
            _ => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                let message = error["message"].as_str().unwrap_or("check that the URL is that of an ingress relay");
                Err(format!("the relay issued no nonce (status {}): {}", head.status, printable(message)).into())
            }
        }
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, BoxError> {
        let relay = &self.options.relay;
        let stream = if relay.is_localhost() {
            TcpStream::connect((self.options.localhost, relay.port())).await
        } else {
            TcpStream::connect((relay.domain(), relay.port())).await
        };
        let stream = stream.map_err(|error| format!("cannot connect to {relay}: {error}"))?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            Some(config) => Box::new(tls::connect(Arc::clone(config), relay.domain(), stream).await?),
            None => Box::new(stream),
        })
    }
}

fn tls_config(extra_roots: &[CertificateDer<'static>]) -> Arc<ClientConfig> {
    let mut roots = roots::public();
    roots.add_parsable_certificates(extra_roots.iter().cloned());
    Arc::new(tls::client(roots))
}

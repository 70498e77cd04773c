//! A client for the HTTP API of an opentunnel server.

use super::profile::{Certificate, Identity, Tunnel};
use atproto::{Secret, Url};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header, request};
use http_body_util::Full;
use runtime::{BoxError, error_chain};
use rustls::ClientConfig;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use transport::tcp::Stream;
use transport::{roots, tls};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The protocol only recommends a limit of 32 KiB.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
const USER_AGENT: &str = concat!("socialweb-guest-agent/", env!("CARGO_PKG_VERSION"));

pub(super) type Socket = WebSocketStream<Box<dyn Stream>>;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum CertificateState {
    Ready(Certificate),
    Failed {
        reason: String,
    },
    #[serde(other)]
    Pending,
}

pub(super) struct Api {
    url: Url,
    /// `None` for plain HTTP.
    tls: Option<Arc<ClientConfig>>,
}

impl Api {
    pub(super) fn new(url: Url) -> Result<Self, BoxError> {
        market_protocol::opentunnel::parse_server(url.as_str())?;
        let tls = (url.scheme() == "https").then(|| Arc::new(tls::client(roots::public())));
        Ok(Self { url, tls })
    }

    pub(super) async fn create_tunnel(&self) -> Result<Identity, BoxError> {
        #[derive(Deserialize)]
        struct Created {
            tunnel: Tunnel,
            token: String,
        }
        let response = self.send(Request::post("/api/tunnel"), "{}".into()).await?;
        let Created { tunnel, token } = self.parse(&response)?;
        Ok(Identity { id: tunnel.id, hostname: tunnel.hostname, token: Secret::new(token) })
    }

    pub(super) async fn request_certificate(&self, identity: &Identity, csr: &str) -> Result<(), BoxError> {
        let response = self.send(certificate_request(Method::POST, identity), json!({"csr": csr}).to_string()).await?;
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        // An interrupted run has already made the request.
        if body["_tag"] == "CertificateInProgressError" {
            return Ok(());
        }
        self.parse::<IgnoredAny>(&response).map(drop)
    }

    pub(super) async fn certificate(&self, identity: &Identity) -> Result<CertificateState, BoxError> {
        #[derive(Deserialize)]
        struct Info {
            state: CertificateState,
        }
        let response = self.send(certificate_request(Method::GET, identity), String::new()).await?;
        Ok(self.parse::<Info>(&response)?.state)
    }

    /// Opens the WebSocket of a bridge. The caller applies a timeout.
    pub(super) async fn open_socket(&self, identity: &Identity) -> Result<Socket, BoxError> {
        // The scheme is not sent, and the stream already has TLS.
        let url = format!("ws://{}/api/tunnel/{}/connect", self.url.authority(), identity.id);
        let mut request = url.into_client_request()?;
        request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("opentunnel"));
        let limit = Some(MAX_MESSAGE_BYTES);
        let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
        let stream = self.connect().await?;
        Ok(tokio_tungstenite::client_async_with_config(request, stream, Some(config)).await?.0)
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, BoxError> {
        let host = self.url.host_str().unwrap_or_default();
        let stream = TcpStream::connect((host, self.url.port_or_known_default().unwrap_or_default())).await?;
        stream.set_nodelay(true)?;
        Ok(match &self.tls {
            Some(config) => Box::new(tls::connect(config.clone(), host, stream).await?),
            None => Box::new(stream),
        })
    }

    async fn send(&self, request: request::Builder, body: String) -> Result<Response<Bytes>, BoxError> {
        let request = request
            .header(header::HOST, self.url.authority())
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::from(body))?;
        let exchange = async { transport::http1::fetch(self.connect().await?, request, MAX_RESPONSE_BYTES).await };
        let result = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|error| Err(error.into()));
        result.map_err(|error| format!("cannot reach {}: {}", self.url, error_chain(&*error)).into())
    }

    fn parse<T: DeserializeOwned>(&self, response: &Response<Bytes>) -> Result<T, BoxError> {
        let url = &self.url;
        if !response.status().is_success() {
            let text = String::from_utf8_lossy(response.body());
            return Err(format!("the opentunnel server {url} answered with {}: {text:.300}", response.status()).into());
        }
        serde_json::from_slice(response.body())
            .map_err(|error| format!("{url} sent an invalid response ({error}); is it an opentunnel server?").into())
    }
}

fn certificate_request(method: Method, identity: &Identity) -> request::Builder {
    Request::builder()
        .method(method)
        .uri(format!("/api/tunnel/{}/certificate", identity.id))
        .header(header::AUTHORIZATION, format!("Bearer {}", identity.token.expose()))
}

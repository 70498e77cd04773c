//! The HTTPS client for admission and conversion webhooks.
//!
//! Connections to a Service's Pods are reused. Each call to a URL uses its own connection, to exactly the IP address
//! that the client checked, which prevents DNS rebinding.

pub(crate) mod conversion;
mod pool;
mod resolver;
mod response;
#[cfg(test)]
mod tests;
mod trust;
pub(crate) mod wake;

pub use address_guard::Network;
pub(crate) use pool::Pool;
pub(crate) use resolver::Resolver;

use super::{Destination, Dialer, Port, locate};
use crate::concurrency::limiter::release_seat_during;
use crate::storage::{LogicalClusterRecord, Reader};
use apimachinery::schema::decode_bytes;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use pool::Peer;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use transport::http1;

const USER_AGENT: &str = "kube-apiserver-admission";
const HTTPS_PORT: u16 = 443;
/// Limits the response headers, and the read buffer that an idle connection holds.
const MAX_BUFFER_BYTES: usize = 64 << 10;

/// The client of one webhook. Configuration errors are stored, and reported when the webhook is called.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    location: Location,
    /// Host and port of the URL.
    authority: String,
    path: String,
    server_name: Result<ServerName<'static>, String>,
    tls_config: Result<Arc<ClientConfig>, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Location {
    Address { host: String, port: u16 },
    Service { namespace: String, name: String, port: u16 },
}

impl Client {
    /// Parses a `clientConfig` that has passed validation.
    pub(crate) fn new(config: &Value) -> Self {
        let string_field = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
        let (location, host, authority, path) = match &config["service"] {
            Value::Null => {
                let uri: Uri = string_field(config, "url").parse().unwrap_or_default();
                let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
                let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
                let location = Location::Address { host: host.clone(), port: uri.port_u16().unwrap_or(HTTPS_PORT) };
                (location, host, authority, uri.path().to_owned())
            }
            service => {
                let (namespace, name) = (string_field(service, "namespace"), string_field(service, "name"));
                let port = service["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(HTTPS_PORT);
                let host = format!("{name}.{namespace}.svc");
                let authority = format!("{host}:{port}");
                (Location::Service { namespace, name, port }, host, authority, string_field(service, "path"))
            }
        };
        // An undecodable bundle must be an error. Treating it as empty would trust the public CAs.
        let bundle = decode_bytes(&string_field(config, "caBundle"))
            .ok_or_else(|| "unable to load root certificates: caBundle is not base64 encoded".to_owned());
        Self {
            location,
            authority,
            path: if path.starts_with('/') { path } else { format!("/{path}") },
            server_name: ServerName::try_from(host.clone()).map_err(|_| format!("{host:?} is not a valid server name")),
            tls_config: bundle.and_then(|bundle| trust::config(&bundle)),
        }
    }

    pub(crate) fn is_service(&self) -> bool {
        matches!(self.location, Location::Service { .. })
    }

    /// Posts a JSON document and returns the JSON response. Error messages follow those of kube-apiserver.
    pub(crate) fn call<'a>(
        &'a self,
        dialer: &'a Dialer,
        reader: &'a Reader,
        cluster_record: &'a LogicalClusterRecord,
        document: Value,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Value, String>> {
        // While the request waits for the webhook, it gives up its slot (seat) in the server's concurrency limit. The
        // future is boxed, so that it does not increase the size of every write's future.
        Box::pin(release_seat_during(Box::pin(self.post(dialer, reader, cluster_record, document, timeout))))
    }

    async fn post(
        &self,
        dialer: &Dialer,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
        document: Value,
        timeout: Duration,
    ) -> Result<Value, String> {
        let document = Bytes::from(document.to_string());
        let path = format!("{}?timeout={}s", self.path, timeout.as_secs());
        let post_error = |message: String| self.post_error(&path, &message);
        // The wake does not count toward the webhook's timeout.
        let _awake = match self.location {
            Location::Service { .. } => dialer.wake_if_suspended(&cluster_record.name).await,
            Location::Address { .. } => None,
        };
        let exchange = async {
            match &self.location {
                Location::Address { .. } if cluster_record.blocks_outbound => {
                    Err(post_error(api::outbound::blocked_message("NAME", &self.authority)))
                }
                Location::Address { host, port } => {
                    let allowed_networks = &dialer.webhook_networks;
                    let addresses = dialer.resolver.resolve(&cluster_record.name, host, *port).await;
                    let addresses =
                        addresses.map_err(|error| post_error(response::unreachable(&self.authority, &error)))?;
                    let stream = self.dial(addresses, allowed_networks).await.map_err(post_error)?;
                    let (stream, request) = (self.secure(stream, &path).await?, self.request(&path, document)?);
                    let result = http1::exchange(stream, request, |response| read(response, dialer)).await;
                    result.map_err(|error| post_error(response::connection_failed(&error)))?
                }
                Location::Service { namespace, name, port } => {
                    let destination = Destination::Service { namespace, name, port: Port::Number(*port) };
                    let location = locate(reader, cluster_record, &destination).await.map_err(|error| {
                        let is_missing = error.reason == "NotFound";
                        post_error(if is_missing { format!("service {name:?} not found") } else { error.message })
                    })?;
                    self.post_to_pod(dialer, reader, cluster_record, location, &path, document).await
                }
            }
        };
        match tokio::time::timeout(timeout, exchange).await {
            Ok(response) => response,
            Err(_) => Err(post_error("context deadline exceeded".into())),
        }
    }

    /// Posts over an idle connection to the Pod, or else over a new one, and keeps the connection for the next call.
    async fn post_to_pod(
        &self,
        dialer: &Dialer,
        reader: &Reader,
        cluster_record: &LogicalClusterRecord,
        location: super::Location,
        path: &str,
        document: Bytes,
    ) -> Result<Value, String> {
        let connection_failed = |error: hyper::Error| self.post_error(path, &response::connection_failed(&error));
        let (cluster, peer) = (&cluster_record.name, Peer { location, tls_config: self.tls_config.clone()? });
        // The webhook may close an idle connection at any time. Webhooks must be idempotent, so the call is repeated.
        let mut answered = None;
        if let Some(mut sender) = dialer.webhook_connections.with(|pool| pool.take(cluster, &peer))
            && sender.ready().await.is_ok()
        {
            let response = sender.send_request(self.request(path, document.clone())?).await;
            answered = response.ok().map(|response| (sender, response));
        }
        let (sender, response) = match answered {
            Some(answered) => answered,
            None => {
                let stream = dialer.dial(cluster_record, &peer.location).await;
                let stream = stream.map_err(|error| self.post_error(path, &error.message))?;
                let stream = self.secure(stream, path).await?;
                let mut builder = hyper::client::conn::http1::Builder::new();
                builder.max_buf_size(MAX_BUFFER_BYTES);
                let mut sender = http1::handshake_with(&builder, stream).await.map_err(connection_failed)?;
                let response = sender.send_request(self.request(path, document)?).await.map_err(connection_failed)?;
                (sender, response)
            }
        };
        let review = read(response, dialer).await?;
        dialer.webhook_connections.with(|pool| pool.put(cluster, peer, sender, reader.budgets()));
        Ok(review)
    }

    /// Opens a TLS connection to the host of a URL on behalf of `cluster`, for a protocol other than a webhook's.
    pub(crate) async fn connect(&self, dialer: &Dialer, cluster: &str) -> Result<TlsStream<TcpStream>, String> {
        let Location::Address { host, port } = &self.location else { return Err("not a URL".to_owned()) };
        let (config, name) = (self.tls_config.clone()?, self.server_name.clone()?);
        let addresses = dialer.resolver.resolve(cluster, host, *port).await;
        let addresses = addresses.map_err(|error| response::unreachable(&self.authority, &error))?;
        let stream = self.dial(addresses, &dialer.webhook_networks).await?;
        let stream = TlsConnector::from(config).connect(name, stream).await;
        stream.map_err(|error| response::handshake_failed(&self.authority, &error))
    }

    /// Connects to the first reachable address that the address guard allows. Users choose the URLs of webhooks and
    /// mounts, and must not reach the server's host or its private networks through them.
    async fn dial(&self, addresses: Vec<SocketAddr>, allowed_networks: &[Network]) -> Result<TcpStream, String> {
        let unreachable = |error: io::Error| response::unreachable(&self.authority, &error);
        let mut last_error = response::forbidden(&self.authority);
        for address in addresses {
            if address_guard::is_allowed(address.ip(), allowed_networks) {
                match TcpStream::connect(address).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => last_error = unreachable(error),
                }
            }
        }
        Err(last_error)
    }

    /// Performs the TLS handshake.
    async fn secure<S>(&self, stream: S, path: &str) -> Result<TlsStream<S>, String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let tls_config = self.tls_config.clone()?;
        let name = self.server_name.clone().map_err(|cause| self.post_error(path, &cause))?;
        let stream = TlsConnector::from(tls_config).connect(name, stream).await;
        stream.map_err(|error| self.post_error(path, &response::handshake_failed(&self.authority, &error)))
    }

    fn request(&self, path: &str, document: Bytes) -> Result<Request<Full<Bytes>>, String> {
        Request::post(path)
            .header(header::HOST, &self.authority)
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .body(Full::new(document))
            .map_err(|error| self.post_error(path, &error))
    }

    fn post_error(&self, path: &str, cause: &dyn std::fmt::Display) -> String {
        format!("Post \"https://{}{path}\": {cause}", self.authority)
    }
}

/// Reads and parses a webhook's response.
async fn read(response: Response<Incoming>, dialer: &Dialer) -> Result<Value, String> {
    let status = response.status();
    let body = Limited::new(response.into_body(), dialer.max_webhook_response_bytes);
    let body = body.collect().await.map_err(|error| format!("failed to read the response: {error}"))?.to_bytes();
    response::parse(status, &body)
}

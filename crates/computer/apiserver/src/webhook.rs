//! Calls webhooks: one JSON document over HTTPS, and one back.
//!
//! A connection lives for one call, so that a cluster in which nothing is written has none. One by URL is made only to
//! an address that was looked at: a name may mean another one the next time.

mod answer;
pub(crate) mod conversion;
mod network;
mod resolver;
#[cfg(test)]
mod tests;
mod trust;

pub use network::{Network, NotANetwork};
pub(crate) use resolver::Resolver;

use crate::backends::{self, Destination, Port};
use crate::flow::wait_on_tenant;
use crate::registry::{LogicalClusterRecord, Registry};
use apimachinery::schema::decode_bytes;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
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

const USER_AGENT: &str = "kube-apiserver-admission";
const HTTPS: u16 = 443;

/// Where a webhook is, and whose certificate it has. Errors are for users: why it cannot be called.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    place: Place,
    /// Host and port of the URL.
    authority: String,
    path: String,
    server_name: Result<ServerName<'static>, String>,
    trust: Result<Arc<ClientConfig>, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Address { host: String, port: u16 },
    Service { namespace: String, name: String, port: u16 },
}

impl Client {
    /// Reads a `clientConfig`, which was valid when it was stored.
    pub(crate) fn of(config: &Value) -> Self {
        let text = |value: &Value, field: &str| value[field].as_str().unwrap_or_default().to_owned();
        let (place, host, authority, path) = match &config["service"] {
            Value::Null => {
                let uri: Uri = text(config, "url").parse().unwrap_or_default();
                let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
                let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
                let place = Place::Address { host: host.clone(), port: uri.port_u16().unwrap_or(HTTPS) };
                (place, host, authority, uri.path().to_owned())
            }
            service => {
                let (namespace, name) = (text(service, "namespace"), text(service, "name"));
                let port = service["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(HTTPS);
                let host = format!("{name}.{namespace}.svc");
                let authority = format!("{host}:{port}");
                (Place::Service { namespace, name, port }, host, authority, text(service, "path"))
            }
        };
        // What cannot be read must not stand for no bundle: the web's authorities would be trusted.
        let bundle = decode_bytes(&text(config, "caBundle"))
            .ok_or_else(|| "unable to load root certificates: caBundle is not base64 encoded".to_owned());
        Self {
            place,
            authority,
            path: if path.starts_with('/') { path } else { format!("/{path}") },
            server_name: ServerName::try_from(host.clone()).map_err(|_| format!("{host:?} is no name of a server")),
            trust: bundle.and_then(|bundle| trust::config(&bundle)).map(Arc::new),
        }
    }

    /// Sends a document and reads the answer, in so much time.
    ///
    /// # Errors
    /// Why there is no answer, in Kubernetes' words.
    pub(crate) fn call<'a>(
        &'a self,
        registry: &'a Registry,
        record: &'a LogicalClusterRecord,
        document: Value,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Value, String>> {
        // A box, because finding a Service reads objects, and reading objects may call a webhook.
        Box::pin(wait_on_tenant(Box::pin(self.post(registry, record, document, limit))))
    }

    async fn post(
        &self,
        registry: &Registry,
        record: &LogicalClusterRecord,
        document: Value,
        limit: Duration,
    ) -> Result<Value, String> {
        let document = Bytes::from(document.to_string());
        let path = format!("{}?timeout={}s", self.path, limit.as_secs());
        let in_post = |why: String| format!("Post \"https://{}{path}\": {why}", self.authority);
        let exchange = async {
            match &self.place {
                Place::Address { host, port } => {
                    let allowed = &registry.options().webhook_networks;
                    let addresses = registry.resolver().resolve(&record.name, host, *port).await;
                    let addresses = addresses.map_err(|error| in_post(answer::unreachable(&self.authority, &error)))?;
                    let stream = self.dial(addresses, allowed).await.map_err(in_post)?;
                    self.exchange(stream, &path, document, registry).await
                }
                Place::Service { namespace, name, port } => {
                    let to = Destination::Service { namespace, name, port: Port::Number(*port) };
                    let stream = backends::connect(registry, record, &to).await.map_err(|error| {
                        let missing = error.reason == "NotFound";
                        in_post(if missing { format!("service {name:?} not found") } else { error.message })
                    })?;
                    self.exchange(stream, &path, document, registry).await
                }
            }
        };
        match tokio::time::timeout(limit, exchange).await {
            Ok(answer) => answer,
            Err(_) => Err(in_post("context deadline exceeded".into())),
        }
    }

    /// Connects to the first address of a host that webhooks may have and that answers.
    async fn dial(&self, addresses: Vec<SocketAddr>, allowed: &[Network]) -> Result<TcpStream, String> {
        let unreachable = |error: io::Error| answer::unreachable(&self.authority, &error);
        let mut why = answer::forbidden(&self.authority);
        for address in addresses {
            if network::may_be_at(address.ip(), allowed) {
                match TcpStream::connect(address).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => why = unreachable(error),
                }
            }
        }
        Err(why)
    }

    async fn exchange<S>(&self, stream: S, path: &str, document: Bytes, registry: &Registry) -> Result<Value, String>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let in_post = |why: &dyn std::fmt::Display| format!("Post \"https://{}{path}\": {why}", self.authority);
        let trust = Arc::clone(self.trust.as_ref().map_err(Clone::clone)?);
        let name = self.server_name.clone().map_err(|why| in_post(&why))?;
        let stream = TlsConnector::from(trust).connect(name, stream).await;
        let stream = stream.map_err(|error| in_post(&answer::untrusted(&self.authority, &error)))?;
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| in_post(&answer::broken(&error)))?;
        let request = Request::post(path)
            .header(header::HOST, &self.authority)
            .header(header::USER_AGENT, USER_AGENT)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .body(Full::new(document))
            .map_err(|error| in_post(&error))?;
        let answering = async {
            let response = sender.send_request(request).await.map_err(|error| in_post(&answer::broken(&error)))?;
            let status = response.status();
            let body = Limited::new(response.into_body(), registry.options().max_webhook_answer_bytes);
            let body = body.collect().await.map_err(|error| format!("the answer cannot be read: {error}"))?.to_bytes();
            answer::read(status, &body)
        };
        // The connection is driven here and not in a task: it ends with the call.
        tokio::pin!(connection, answering);
        tokio::select! {
            biased;
            answer = &mut answering => answer,
            end = &mut connection => match end {
                // What it has read before its end is still to be looked at.
                Ok(()) => answering.await,
                Err(error) => Err(in_post(&answer::broken(&error))),
            },
        }
    }
}

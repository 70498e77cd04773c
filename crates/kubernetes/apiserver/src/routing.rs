//! Support for several servers (*replicas*) on one store.
//!
//! The server hosts many *logical clusters*, which are isolated Kubernetes APIs. With replicas, each of them has one
//! owner, which holds its node tunnels and in-memory counters. The other replicas forward its requests to that owner.

mod stream;

pub use stream::{ReplicaStream, StreamHandler};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::Body;
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use runtime::Shutdown;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The ALPN name of connections between replicas. After the TLS handshake, the client sends a [`Hello`], the server
/// responds with one byte, and HTTP follows unless the `Hello` names a service.
pub(crate) const ALPN: &[u8] = b"socialweb-replica/1";
/// The responses to a [`Hello`].
const SERVICE_REFUSED: u8 = 0;
const HTTP_ACCEPTED: u8 = 1;
const SERVICE_ACCEPTED: u8 = 2;
/// Enough for a client certificate of the maximum size that TLS accepts here, in base64.
const MAX_HELLO_BYTES: u32 = 128 << 10;

/// Finds the owner of a logical cluster. Set it with [`ServerBuilder::router`](crate::ServerBuilder::router).
pub trait Router: Send + Sync + 'static {
    /// Returns `None` while the cluster has no known owner. The route of `root` must be local, and `None` only if this
    /// replica must not serve any request.
    fn route(&self, cluster: &str) -> Option<Route>;

    /// The secret with which replicas authenticate to each other.
    fn secret(&self) -> &str;

    /// Returns the handler for a stream from [`Server::open_replica_stream`](crate::Server::open_replica_stream), or
    /// `None` to refuse it. Such streams do not count toward the server's connection limits.
    fn stream_handler(&self, service: &str) -> Option<StreamHandler>;
}

/// Where the requests for a logical cluster go.
#[derive(Clone, Debug)]
pub struct Route {
    /// Distinguishes this route from all earlier ones. Several clusters may share a route.
    pub id: u64,
    /// The owner's `host:port`, or `None` if this replica is the owner.
    pub remote: Option<Arc<str>>,
    /// Triggered when the route is no longer valid. The server then closes the connections that have used it.
    pub ended: Shutdown,
}

/// The client on whose behalf one replica connects to another. A connection carries the requests of only one client.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) secret: String,
    /// The number of times that the requests have been forwarded, including this one.
    pub(crate) hops: u8,
    pub(crate) address: Option<IpAddr>,
    /// The client's certificate, as base64 DER. The first replica has checked that the client has its key.
    pub(crate) certificate: Option<String>,
    /// Set for an in-process client that acts for the user who owns a cluster.
    pub(crate) owner: Option<ClusterOwner>,
    /// Set if the connection is a [`ReplicaStream`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterOwner {
    pub(crate) cluster: String,
    pub(crate) user: String,
    pub(crate) groups: Vec<String>,
}

impl Hello {
    pub(crate) fn encode_certificate(certificate: &CertificateDer<'_>) -> String {
        STANDARD.encode(certificate)
    }

    pub(crate) fn decode_certificate(&self) -> io::Result<Option<CertificateDer<'static>>> {
        let der = self.certificate.as_ref().map(|text| STANDARD.decode(text)).transpose().map_err(io::Error::other)?;
        Ok(der.map(CertificateDer::from))
    }

    /// Sends the message and waits until the other replica has accepted it.
    pub(crate) async fn send(&self, stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let length = u32::try_from(json.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes()[..], &json].concat()).await?;
        stream.flush().await?;
        match (stream.read_u8().await?, &self.service) {
            (SERVICE_ACCEPTED, _) | (_, None) => Ok(()),
            (_, Some(service)) => Err(io::Error::other(format!("the replica does not offer {service} now"))),
        }
    }

    /// Passes an accepted connection to the handler of the service that the message names.
    pub(crate) async fn hand_over(
        &self,
        mut stream: impl transport::tcp::Stream,
        router: &dyn Router,
    ) -> io::Result<()> {
        let handler = self.service.as_deref().and_then(|service| router.stream_handler(service));
        stream.write_u8(if handler.is_some() { SERVICE_ACCEPTED } else { SERVICE_REFUSED }).await?;
        stream.flush().await?;
        if let Some(handler) = handler {
            handler(ReplicaStream::new(stream, self.address));
        }
        Ok(())
    }

    /// Reads a message, and accepts it if it has this `secret`. One that names a service gets its response from
    /// [`Self::hand_over`].
    pub(crate) async fn accept(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), secret: &str) -> io::Result<Self> {
        let length = stream.read_u32().await?;
        if length > MAX_HELLO_BYTES {
            return Err(io::Error::other("the first message is too long"));
        }
        let mut json = vec![0; length as usize];
        stream.read_exact(&mut json).await?;
        let hello: Self = serde_json::from_slice(&json)?;
        // Comparing digests keeps the timing independent of the secret.
        let digest = |text: &str| ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
        if digest(&hello.secret).as_ref() != digest(secret).as_ref() {
            return Err(io::Error::other("the replica secret is wrong"));
        }
        if hello.service.is_none() {
            stream.write_u8(HTTP_ACCEPTED).await?;
            stream.flush().await?;
        }
        Ok(hello)
    }
}

/// The routing state of one client connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionRoutes {
    /// From the [`Hello`], or zero for a direct connection.
    pub(crate) hops: u8,
    /// From the [`Hello`].
    pub(crate) owner: Option<ClusterOwner>,
    /// The IDs of the local routes that the connection has used.
    pub(crate) local: Mutex<Vec<u64>>,
    /// The client's HTTP/2 connections to other replicas, by route ID.
    pub(crate) upstreams: tokio::sync::Mutex<BTreeMap<u64, SendRequest<Body>>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn exchange(secret: String) -> (io::Result<()>, io::Result<Hello>) {
        let (mut client, mut server) = tokio::io::duplex(1024);
        let hello = Hello { secret, hops: 1, address: None, certificate: None, owner: None, service: None };
        tokio::join!(hello.send(&mut client), async move { Hello::accept(&mut server, "right").await })
    }

    struct OneService;

    impl Router for OneService {
        fn route(&self, _: &str) -> Option<Route> {
            None
        }

        fn secret(&self) -> &str {
            "right"
        }

        fn stream_handler(&self, service: &str) -> Option<StreamHandler> {
            (service == "offered").then(|| Box::new(drop::<ReplicaStream>) as StreamHandler)
        }
    }

    #[tokio::test]
    async fn a_stream_is_accepted_only_for_a_service_that_is_offered() {
        for (service, is_accepted) in [("offered", true), ("other", false)] {
            let (mut client, mut server) = tokio::io::duplex(1024);
            let (secret, service) = ("right".to_owned(), Some(service.to_owned()));
            let hello = Hello { secret, hops: 1, address: None, certificate: None, owner: None, service };
            let serve = async move { Hello::accept(&mut server, "right").await?.hand_over(server, &OneService).await };
            let (sent, served) = tokio::join!(hello.send(&mut client), serve);
            served.unwrap();
            assert_eq!(sent.is_ok(), is_accepted);
        }
    }

    #[tokio::test]
    async fn only_the_right_secret_is_accepted() {
        let (sent, accepted) = exchange("right".to_owned()).await;
        assert!(sent.is_ok() && accepted.is_ok_and(|hello| hello.hops == 1));
        for (secret, expected) in [("wrong".to_owned(), "secret is wrong"), ("x".repeat(1 << 20), "too long")] {
            let (sent, accepted) = exchange(secret).await;
            assert!(sent.is_err() && accepted.is_err_and(|error| error.to_string().contains(expected)));
        }
    }
}

//! Opens byte streams to the services of other replicas.

use super::Server;
use crate::backends::replica;
use crate::routing::{Hello, ReplicaStream};
use std::io;
use std::net::IpAddr;

impl Server {
    /// Connects to the replica at `address`, whose [`Router::stream_handler`](crate::routing::Router::stream_handler)
    /// gets the other end. `client_address` is that of the client on whose behalf this replica connects. The caller
    /// applies the timeout.
    ///
    /// # Errors
    /// If this server has no router, or the other replica is unreachable or does not offer `service` now.
    pub async fn open_replica_stream(
        &self,
        address: &str,
        service: &str,
        client_address: Option<IpAddr>,
    ) -> io::Result<ReplicaStream> {
        let forwarder =
            self.filters.forwarder.as_ref().ok_or_else(|| io::Error::other("the server has no replicas"))?;
        let hello = Hello {
            secret: forwarder.router.secret().to_owned(),
            hops: 1,
            address: client_address,
            certificate: None,
            owner: None,
            service: Some(service.to_owned()),
        };
        let connected = replica::connect(address, &self.keys.certificate_authority(), &hello).await;
        let (connection, _) = connected.map_err(io::Error::other)?;
        Ok(ReplicaStream::new(connection, client_address))
    }
}

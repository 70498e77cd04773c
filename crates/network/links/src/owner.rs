//! Sends a client's streams to the replica that owns its work.
//!
//! A server with replicas has one ticket, and each replica also has an endpoint of its own on that ticket's relays. All of
//! these endpoints respond to [`PATH`] on [`http::ALPN`](crate::http::ALPN) with an [`Assignment`]. A server without
//! replicas responds with 404. So does any server to a client that it does not recognize, which
//! then uses the ticket.
//!
//! An assignment only shortens the path: every endpoint must serve or forward the streams of every client.

mod follower;

pub use follower::Follower;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::{EndpointId, Error};

/// The path of the GET request for an [`Assignment`].
pub const PATH: &str = "/owner";
/// The request header that names the client's work, such as its cluster.
pub const KEY_HEADER: &str = "socialweb-owner-key";
/// The request header with the owner that the client knows. The server delays its response until the owner differs, or
/// for [`MAX_WAIT`].
pub const KNOWN_OWNER_HEADER: &str = "socialweb-known-owner";
/// It is well below the time limit of [`http::send`](crate::http::send).
pub const MAX_WAIT: Duration = Duration::from_secs(15);
/// With this request header, a server that can observe the owner waits for [`MAX_LONG_WAIT`] instead.
pub const LONG_WAIT_HEADER: &str = "socialweb-owner-long-wait";
/// It is below the time that [`http::server`](crate::http::server) gives its service.
pub const MAX_LONG_WAIT: Duration = Duration::from_secs(90);
/// The request header with the server's proof that the client's endpoint belongs to the key.
pub const CREDENTIAL_HEADER: &str = "socialweb-owner-credential";

/// The owner of a key. Its text has one endpoint ID per line, beginning with the owner's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The endpoint that the client should use.
    pub owner: EndpointId,
    /// The endpoints of the replicas, which the client asks when the owner does not respond.
    pub replicas: Vec<EndpointId>,
}

impl Assignment {
    /// `replicas` may include the owner.
    pub fn new(owner: EndpointId, replicas: Vec<EndpointId>) -> Self {
        Self { owner, replicas }
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}", self.owner)?;
        self.replicas.iter().try_for_each(|id| writeln!(formatter, "{id}"))
    }
}

impl FromStr for Assignment {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || Error::Http("the response is not a list of endpoint IDs".to_owned());
        let mut ids = text.lines().map(|line| line.parse::<EndpointId>().map_err(|_| invalid()));
        let owner = ids.next().ok_or_else(invalid)??;
        Ok(Self { owner, replicas: ids.collect::<Result<_, _>>()? })
    }
}

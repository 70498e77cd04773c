//! Tickets: the text form of an endpoint's public key and addresses.
//!
//! A ticket is all that iroh (a peer-to-peer QUIC library) needs to dial an endpoint. An address is either a UDP
//! address or the URL of a relay server that forwards packets to the endpoint.

use std::fmt;
use std::str::FromStr;

use iroh::{EndpointAddr, EndpointId, RelayUrl, TransportAddr};
use iroh_tickets::endpoint::EndpointTicket;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Error;
use crate::error::describe;

const MAX_LENGTH: usize = 2048;
const MAX_ADDRESSES: usize = 32;

/// The ID and addresses of an endpoint, in iroh's standard format. A ticket holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ticket(pub(crate) EndpointAddr);

impl Ticket {
    /// Returns the ticket of an endpoint that is connected to one of `relays`. Their order does not affect the text.
    pub fn new(id: EndpointId, relays: impl IntoIterator<Item = RelayUrl>) -> Self {
        Self(EndpointAddr::from_parts(id, relays.into_iter().map(TransportAddr::Relay)))
    }

    /// The endpoint's public key.
    pub fn id(&self) -> EndpointId {
        self.0.id
    }

    /// The relays through which the endpoint can be reached.
    pub fn relays(&self) -> impl Iterator<Item = &RelayUrl> {
        self.0.relay_urls()
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        EndpointTicket::new(self.0.clone()).fmt(formatter)
    }
}

impl FromStr for Ticket {
    type Err = Error;

    /// Parses a ticket, with or without the `iroh://` prefix that nodes add when they report their address.
    fn from_str(text: &str) -> Result<Self, Error> {
        if text.len() > MAX_LENGTH {
            return Err(Error::InvalidTicket(format!("longer than {MAX_LENGTH} bytes")));
        }
        let ticket = text.strip_prefix("iroh://").unwrap_or(text).parse::<EndpointTicket>();
        let address = EndpointAddr::from(ticket.map_err(|error| Error::InvalidTicket(describe(error)))?);
        if address.addrs.len() > MAX_ADDRESSES {
            return Err(Error::InvalidTicket(format!("more than {MAX_ADDRESSES} addresses")));
        }
        Ok(Self(address))
    }
}

impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Ticket {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

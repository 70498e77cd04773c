//! Endpoints for tests, which use UDP on loopback and need no relay.

use std::net::Ipv4Addr;

use crate::{Endpoint, Options, SecretKey, Udp};

/// Returns options that bind an ephemeral port on loopback.
pub fn options() -> Options {
    Options { udp: Udp::Bind((Ipv4Addr::LOCALHOST, 0).into()), ..Options::default() }
}

/// Binds an endpoint with a new key and [`options`].
///
/// # Panics
/// Panics if the socket cannot be bound.
pub async fn endpoint() -> Endpoint {
    Endpoint::bind(SecretKey::generate(), options()).await.expect("bind an endpoint on loopback")
}

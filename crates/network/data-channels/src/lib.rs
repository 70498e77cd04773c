//! WebRTC data channels, for the terminal and the tunnels of a rented VM, and for calls to a bidder.
//!
//! One end creates an [`Offer`], and the other calls [`Peer::answer`]. The caller carries the two session descriptions,
//! which hold all ICE candidates. A [`Peer`] then carries either [the messages of one channel](Peer::carry_messages),
//! or [one byte stream per channel](Peer::into_streams). Only UDP over IPv4 is used, and there is no TURN.

mod crypto;
mod messages;
mod peer;
mod streams;
mod stun;
#[cfg(test)]
mod tests;

pub use crypto::{Certificate, fingerprint, generate_certificate};
pub use peer::{Datagram, ForwardedPort, Offer, Peer, Socket};
pub use streams::{Connection, Stream, bridge};

type Result<T> = std::result::Result<T, runtime::BoxError>;

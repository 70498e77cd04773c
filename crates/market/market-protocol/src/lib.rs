//! The compute market protocol, without I/O.
//!
//! A requester publishes a RFP (request for proposals) for a VM in its AT Protocol repository. Bidders publish bids,
//! the requester accepts one, and the winner publishes a receipt and starts the VM.
//!
//! [`requester::Contract`] and [`bidder::Bid`] are the serializable state machines of the two parties. They read
//! through [`Facts`], receive [`Message`]s, and queue their side effects in an [`outbox::Outbox`]. Their caller, the
//! *driver*, stores the state and then performs the effects. Only [`policy::load`] reads a file, and only
//! [`names::look_up`] sends requests, through its
//! caller's resolver.
//!
//! `docs/glossary.md` defines the terms, and `docs/internals/market.md` describes the protocol.

pub mod association;
pub mod attestation;
pub mod bidder;
pub mod cloud_config;
mod error;
mod expiry;
pub mod facts;
pub mod guest_events;
pub mod guest_features;
pub mod guest_secrets;
pub mod guest_services;
pub mod guest_tools;
mod message;
pub mod names;
pub mod opentunnel;
pub mod outbox;
pub mod pause;
pub mod policy;
mod record;
pub mod records;
pub mod requester;
pub mod rkey;
pub mod sealing;
pub mod terminal;
pub mod tunnels;
pub mod webrtc;
pub mod wire_messages;

pub use attestation::Signer;
pub use error::{Error, ErrorKind, Result};
pub use facts::Facts;
pub use message::{MAX_BODY_BYTES, Message, MessageKind};
pub use record::{Record, RecordType, RecordUri, StrongRef};

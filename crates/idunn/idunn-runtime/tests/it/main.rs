//! Integration tests of the protocol between Idunn and a service: encodings, presence verification and the write lease.

#![allow(clippy::unwrap_used)]

mod examples;
mod golden;
mod handover;
mod lease;
mod proof;
mod samples;
mod service;
mod wire_format;

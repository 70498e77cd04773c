//! Integration tests of the protocol between Idunn and a service: encodings, health report verification and the write
//! lease.

#![allow(clippy::unwrap_used)]

mod examples;
mod golden;
mod lease;
mod samples;
mod service;
mod startup_config;
mod verify;
mod wire_format;

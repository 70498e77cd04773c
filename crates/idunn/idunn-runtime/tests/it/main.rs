//! Integration tests of the protocol between Idunn, the deployment daemon, and a service: encodings, health report
//! verification and the write lease (the exclusive right to write the service's data).

#![allow(clippy::unwrap_used)]

mod examples;
mod golden;
mod lease;
mod samples;
mod service;
mod startup_config;
mod verify;
mod wire_format;

//! The contract between Idunn and a service: committed bytes, lies that are found out, and one writer at a time.

#![allow(clippy::unwrap_used)]

mod examples;
mod golden;
mod handover;
mod lease;
mod proof;
mod samples;
mod service;
mod wire_format;

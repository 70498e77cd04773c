//! Tests links (QUIC connections over iroh) between real endpoints and relays on loopback.

#![cfg(test)]

mod admission;
mod connections;
mod dumbpipe;
mod guard;
mod hosted_relay;
mod limits;
mod mesh;
mod migration;
mod owners;
mod relay;
mod support;

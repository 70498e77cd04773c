//! Tests the gateway between OpenSSH's client and OpenSSH's server.

mod fixture;
mod forwarding;
mod leases;
mod logins;
mod replicas;
mod streams;

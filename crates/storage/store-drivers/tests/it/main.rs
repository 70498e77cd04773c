//! Tests of both drivers against Debian's etcd and PostgreSQL servers.
#![allow(clippy::unwrap_used)]

mod conformance;
mod etcd_admin;
mod faults;
mod fixture;
mod migration;
mod opening;
mod shards;
mod sharing;

//! Integration tests of Idunn's drivers, daemon and command-line programs.

#![allow(clippy::unwrap_used)]

mod app;
mod bad_input;
mod buildpacks;
mod builds;
mod commands;
mod configuration;
mod crashes;
mod cultlib;
mod daemon;
mod diagnostics;
mod django;
mod django_migration;
mod examples;
mod failures;
mod firewall;
mod fleet;
mod health;
mod hosts;
mod init;
mod l4;
mod lease;
mod managed_odin;
mod migrations;
mod model;
mod nginx;
mod odin;
mod operations;
mod performance;
mod processes;
mod programs;
mod projects;
mod push;
mod released;
mod restores;
mod rudp_routes;
mod scratch;
mod snapshots;
mod stopping;
#[cfg(feature = "systemd")]
mod systemd;
mod test_env;
mod trial;
mod undo;
mod upgrade;
mod upstream_flags;
mod variables;
mod verification;
mod web;

//! Idunn, the deployment authority: which exact incarnation of a service may run, write state and take traffic.

pub mod accounts;
pub mod admission;
pub mod binding;
pub mod bindings;
pub mod build;
pub mod cgroup;
pub mod cli;
pub mod command;
pub mod declaration;
mod disk;
pub mod document;
mod exit_log;
#[cfg(test)]
mod golden;
mod guard;
mod helper;
mod http;
pub mod incarnation;
pub mod input;
pub mod migration;
pub mod odin;
pub mod paths;
pub mod plan;
pub mod provision;
pub mod release;
pub mod release_link;
mod replace;
pub mod route;
pub mod runner;
pub mod service;
pub mod source;
pub mod state_access;
pub mod stops;
pub mod store;
pub mod supervisor;
mod together;
pub mod workload;

//! Idunn deploys services and static sites from Git to one Linux host, and controls which process of a service runs,
//! writes data and receives traffic.
//!
//! Each service or site is a *target*. Its *recipe*, in the repository, says how to build and run it. Its *binding* is
//! the operator's configuration on the host.
//!
//! The modules follow the stages of a deployment:
//!
//! | Module | Stage |
//! | --- | --- |
//! | [`config`] | Parse the recipe and the binding, and combine them into a plan |
//! | [`provision`] | Check and create the host resources that a binding needs |
//! | [`source`] | Fetch, select and verify a commit |
//! | [`build`] | Run the build steps in a sandbox |
//! | [`release`] | Hash and install the artifacts |
//! | [`workload`] | Start and stop processes |
//! | [`odin`] | Check readiness and resolve dependencies |
//! | [`state`] | Migrate the state directory and hand it to the new process |
//! | [`route`] | Move client traffic |
//!
//! The [`daemon`] drives these stages, following the decisions of `idunn-promotion`. The [`cli`] sends it requests
//! through the [`store`].

pub mod build;
pub mod cli;
pub mod config;
mod daemon;
mod delegation;
mod fleet;
mod odin;
pub mod provision;
pub mod release;
pub mod route;
pub mod source;
pub mod state;
pub mod store;
mod stored_messages;
pub mod system;
mod util;
pub mod workload;

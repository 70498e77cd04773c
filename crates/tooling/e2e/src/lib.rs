//! The harness of the end-to-end tests (`cargo xtask e2e`) and the demo. It runs kubectl and the CLI as child
//! processes. A [`Mode`] selects whether a server is one too, and whether its nodes are VMs.
//!
//! A [`TestEnv`] runs a server in a temporary directory. Dropping it removes the server, its VMs and its files, even
//! after a failure. All waits poll observable state and have a timeout.

mod cli;
mod clients;
pub mod cloud;
mod debian_images;
pub mod gateway;
pub mod hosts;
pub mod idunn;
mod in_process;
pub mod ingress;
pub mod interop;
mod kubectl;
mod machines;
pub mod market;
pub mod metrics;
pub mod openbao;
mod port_forward;
mod program;
mod registry;
pub mod rental;
pub mod replication;
mod s3;
mod script_image;
mod server;
pub mod service;
mod simulated_guests;
pub mod simulated_images;
mod simulation;
pub mod strangers;
mod streaming;
mod test_env;
mod vm_slots;
mod wait;

pub use cli::Cli;
pub use clients::{Session, Shell, Tools};
pub use debian_images::DebianImage;
pub use kubectl::Kubectl;
pub use machines::{Machine, list as list_machines};
pub use port_forward::PortForward;
pub use program::CommandOutput;
pub use registry::Registry;
pub use s3::{FuseMount, S3Server};
pub use script_image::{archive_with_config, archive_with_layer, archive_with_script};
pub use simulated_guests::SimulatedGuests;
pub use simulation::{Mode, SimulatedHost, file_log};
pub use streaming::Streaming;
pub use test_artifacts::{Artifacts, IMAGE, INSTALLED_PROGRAM_VARIABLE, PackageFormat, debian_sources};
pub use test_env::TestEnv;
pub use test_support::{Named, Pebble, PebbleOptions, Unbound, stores};
pub use vm_slots::acquire_vm_slot;
pub use wait::{WAIT_TIMEOUT, until};

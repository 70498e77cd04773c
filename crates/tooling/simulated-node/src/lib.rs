//! Nodes without VMs, for tests and benchmarks.
//!
//! A [`Simulator`] runs the machines that a server or a bidder with `--test-simulated-nodes` requests. Each machine speaks
//! the node agent's protocols, and interprets the commands of its containers instead of running them.
//! `docs/internals/simulated-node.md` lists what is simulated.

mod agent;
mod container;
mod control;
mod disks;
mod machine;
mod pod;
mod power;
mod programs;
mod simulator;
mod volume;

pub use agent::{NodeOptions, run_node};
pub use machine::MachineInfo;
pub use pod::{ImageResolver, PodStart};
pub use simulator::{Options, Simulator};
pub use volume::{OpenVolume, files_in_image};

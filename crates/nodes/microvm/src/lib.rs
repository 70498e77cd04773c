//! A `NodeProvider` that runs each node as a QEMU microVM on this host.
//!
//! A machine consists of a directory in the state directory and a detached QEMU process. Machines outlive the provider:
//! a new [`HostProvider`] reads their records and adopts their processes. The kernel and initramfs are prepared once
//! ([`HostProvider::prepare`]) and cached.
//!
//! A node's machine can be [suspended](HostProvider::suspend) to disk, and then has no process.
//!
//! A program that runs machines should call [`run_switch_if_invoked`] first in its `main`.
//!
//! [`HostProvider`] is also a `VmProvider`, whose plain VMs boot a [`GuestImage`].

mod acceleration;
mod changed_blocks;
mod check;
mod console;
mod disk_throttle;
mod error;
mod file_system;
mod files;
mod firecracker;
mod guest;
mod guest_image;
mod hotplug;
mod initramfs;
mod inventory;
mod iso9660;
mod kernel;
mod launch;
mod machine;
mod monitor;
mod network;
mod options;
mod platform;
mod prepared;
mod program;
mod provider;
mod qemu;
mod record;
mod sandbox;
mod seed;
mod standalone;
mod suspension;
mod template;
mod tools_drive;
mod vm;
mod vmm;

pub use acceleration::Acceleration;
pub use check::{Finding, Severity, available_memory_mib, check_host};
pub use error::Error;
pub use firecracker::Firecracker;
pub use guest::Size;
pub use guest_image::{DebianImageOptions, GuestImage};
pub use inventory::{Inventory, selected_acceleration};
pub use ipnet::Ipv4Net;
pub use kernel::{KernelMirror, KernelSource, RefreshedKernel, refresh_kernel};
pub use network::egress::EgressOptions;
pub use network::switch::run_switch_if_invoked;
pub use node_api::Architecture;
pub use options::{AccelerationChoice, CpuFeatures, HostOptions};
pub use prepared::{prepare_host as prepare, prepare_with};
pub use provider::HostProvider;
pub use record::Timings;
pub use sandbox::{Confinement, Delegation};
pub use standalone::{Extra, Standalone};
pub use suspension::{SavedSize, SuspensionError};

//! A `NodeProvider` that runs each node as a QEMU microVM on this host.
//!
//! A machine consists of a directory in the state directory and a detached QEMU process. Machines outlive the provider:
//! a new [`HostProvider`] reads their records and adopts their processes. The kernel and initramfs are prepared once
//! ([`HostProvider::prepare`]) by `microvm_images`, and cached.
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
mod disk_growth;
mod disk_throttle;
mod firecracker;
mod guest;
mod hotplug;
mod inventory;
mod iso9660;
mod launch;
mod machine;
mod monitor;
mod network;
mod options;
mod platform;
mod prepared;
mod provider;
mod qemu;
mod record;
mod sandbox;
mod seed;
mod standalone;
mod suspension;
mod template;
mod vm;
mod vmm;

use microvm_images::{files, initramfs, kernel, program, tools_drive};

pub use acceleration::Acceleration;
pub use check::{Finding, Severity, check_host};
pub use firecracker::Firecracker;
pub use guest::Size;
pub use inventory::{Inventory, selected_acceleration};
pub use ipnet::Ipv4Net;
pub use microvm_images::{DebianImageOptions, Error, GuestImage, KernelMirror, KernelSource, RefreshedKernel};
pub use network::egress::EgressOptions;
pub use network::switch::run_switch_if_invoked;
pub use node_api::Architecture;
pub use options::{AccelerationChoice, CpuFeatures, HostOptions};
pub use prepared::{prepare_host, refresh_kernel};
pub use provider::HostProvider;
pub use record::Timings;
pub use sandbox::{Confinement, Delegation};
pub use standalone::{Extra, Standalone};
pub use suspension::{SavedSize, SuspensionError};

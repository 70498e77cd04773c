//! Nodes on this host: one QEMU microVM per machine, behind the `NodeProvider` seam.
//!
//! A machine is a directory under the state directory and a QEMU process in a session of its own.
//! Nothing of it hangs on the process that started it: a new [`HostProvider`] over the same
//! directory reads the records, finds the processes and goes on. The kernel and the initramfs are
//! made once ([`HostProvider::prepare`]) and kept in the cache directory.

mod acceleration;
mod check;
mod console;
mod error;
mod files;
mod guest;
mod hotplug;
mod initramfs;
mod iso9660;
mod kernel;
mod launch;
mod machine;
mod monitor;
mod network;
mod options;
mod prepared;
mod program;
mod provider;
mod qemu;
mod record;
mod sandbox;
mod seed;
mod standalone;
mod template;
mod vmm;

pub use acceleration::Acceleration;
pub use check::{Finding, Severity, check_host};
pub use error::Error;
pub use guest::Size;
pub use ipnet::Ipv4Net;
pub use kernel::{KernelMirror, KernelSource, RefreshedKernel, refresh_kernel};
pub use network::egress::EgressOptions;
pub use options::{AccelerationChoice, HostOptions};
pub use prepared::prepare_host as prepare;
pub use provider::HostProvider;
pub use record::Timings;
pub use standalone::{Extra, Standalone};

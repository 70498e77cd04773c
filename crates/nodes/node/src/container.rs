//! The container runtime. [`Runtime`] starts each container through a shim ([`shim_main`]), copies its output to logs
//! and attached clients, and reports its exit status. Containers do not survive a reboot.

mod cgroup;
#[allow(clippy::module_inception)]
mod container;
pub(crate) mod counters;
mod error;
mod file_systems;
mod launch;
pub mod logs;
pub(crate) mod memory;
mod options;
mod path_bytes;
mod pause;
mod plan;
mod process;
mod pty;
mod runtime;
pub(crate) mod seccomp;
mod session;
mod shim;
mod spec;
mod task_limits;
mod user;

#[cfg(test)]
mod tests;

pub(crate) use cgroup::Usage;
pub use error::Error;
pub use options::RuntimeOptions;
pub use pause::pause_container;
pub use runtime::Runtime;
pub use session::{Control, Reader, Session, Writer};
pub use shim::{SHIM_COMMAND, shim_main};
pub(crate) use spec::NODE_NAMESPACES;
pub use spec::{BindMount, ContainerSpec, ExecSpec, ExitStatus, Resources, Seccomp, Security, Started, UserSpec};
pub(crate) use spec::{Invocation, PodSettings, Propagation};

//! The [`VmProvider`] trait, which runs plain VMs that cloud-init configures.
//!
//! # The guest
//!
//! A guest has these drives, each identified by its virtio serial number:
//!
//! | Serial | Content |
//! | --- | --- |
//! | `root` | A private, writable clone of the provider's image, of the requested size |
//! | `cidata` | The NoCloud seed, with the user data and the hostname |
//! | `tools` | A read-only ext4 file system with the provider's own program |
//!
//! The image mounts the `tools` drive at [`TOOLS_DIR`] before cloud-init runs `bootcmd`. [`TOOLS_PROGRAM`] is an
//! ordinary executable that loads its libraries from that directory. It needs no wrapper or environment variable, and
//! a symbolic link to it selects its `argv[0]`. The image creates no such links.
//!
//! Before `bootcmd`, the image also configures the first network card. The guest reaches the host's loopback interface
//! at 10.0.2.2. By the time that `runcmd` runs, `/etc/ssh/ssh_host_ed25519_key` exists and sshd is starting or running.
//!
//! A guest that reboots keeps its drives, and its state remains [`VmState::Running`].

use crate::vm_image::ImageFiles;
use crate::{MachineId, ProvisionError, Secret};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The directory at which a guest mounts the tools drive.
pub const TOOLS_DIR: &str = "/opt/swc";

/// The path of the provider's program in a guest.
pub const TOOLS_PROGRAM: &str = "/opt/swc/socialweb-computer";

/// The maximum size of [`VmRequest::user_data`].
pub const MAX_USER_DATA_BYTES: usize = 1 << 20;

/// The size and configuration of a VM.
#[derive(Clone, Debug)]
pub struct VmRequest {
    /// The idempotency key: requests with the same ID refer to the same VM.
    pub id: MachineId,
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory, in MiB.
    pub memory_mib: u32,
    /// The size of the root disk, in MiB. It must be at least the size of the image.
    pub disk_mib: u32,
    /// The guest's hostname, a DNS label.
    pub hostname: String,
    /// The cloud-init user data. It may contain credentials, so only the guest may read it.
    pub user_data: Secret,
    /// HTTP or HTTPS URLs that the guest may reach although they are on the host or in a private network. They must
    /// come from the host's operator, never from a tenant.
    pub allowed_urls: Vec<String>,
    /// The image to boot instead of the provider's own. Set it only if [`VmProvider::boots_other_images`] returns true,
    /// and keep the files until the VM is stopped.
    pub image: Option<ImageFiles>,
}

impl VmRequest {
    /// Creates a request for 1 CPU, 512 MiB of memory and a disk of 4 GiB.
    pub fn new(id: MachineId, hostname: impl Into<String>, user_data: Secret) -> Self {
        let hostname = hostname.into();
        let allowed_urls = Vec::new();
        Self { id, cpus: 1, memory_mib: 512, disk_mib: 4 << 10, hostname, user_data, allowed_urls, image: None }
    }
}

/// The reason why a VM ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmEndReason {
    /// The guest powered off.
    GuestPowerOff,
    /// The virtual machine monitor exited or was killed, or the guest's kernel panicked.
    VmmExited,
    /// The host killed the virtual machine monitor for lack of memory.
    OutOfMemory,
    /// The host was restarted.
    HostReboot,
}

/// The state of a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VmState {
    /// The VM is starting or running. The guest may still be booting.
    Running,
    /// The VM has ended. The provider reports the same reason, also after a restart, until the VM is stopped.
    Ended {
        /// The category of the cause.
        reason: VmEndReason,
        /// The cause, for the operator. It may quote the guest's console.
        message: String,
    },
    /// The provider has no VM with this ID.
    NotFound,
    /// The state could not be determined. Callers retry, and never treat this as an end.
    Unknown {
        /// The cause.
        message: String,
    },
}

/// A provider of plain VMs.
///
/// All operations are idempotent by [`MachineId`]. Dropping a provider, or the process that holds it, destroys no VM.
/// A new provider over the same state adopts the VMs.
///
/// A type that is also a [`NodeProvider`](crate::NodeProvider) has one namespace of IDs. That trait's `list` includes
/// the VMs, and its `release` destroys one without a grace period.
#[async_trait]
pub trait VmProvider: Send + Sync + 'static {
    /// Starts a VM and returns without waiting for the guest to boot. Does nothing if the ID exists, even if that VM
    /// has ended.
    async fn start_vm(&self, request: &VmRequest) -> Result<(), ProvisionError>;

    /// Returns the current state of a VM.
    async fn observe_vm(&self, id: &MachineId) -> VmState;

    /// Asks the guest to shut down and waits up to `grace_period` for it. Then kills the VM and deletes its resources.
    /// Succeeds if the ID is unknown. A concurrent observer may see the VM end with [`VmEndReason::GuestPowerOff`].
    ///
    /// # Errors
    /// If any resource may remain. The caller retries.
    async fn stop_vm(&self, id: &MachineId, grace_period: Duration) -> Result<(), String>;

    /// Lists the VMs, including those that have ended and have not been stopped.
    async fn list_vms(&self) -> Result<Vec<MachineId>, String>;

    /// Returns whether the provider can now start a VM with a [`VmRequest::image`].
    fn boots_other_images(&self) -> bool;
}

//! The host's [`VmProvider`]. General-purpose VMs share the provider's table of machines with nodes.

use super::{HostProvider, Inner, machine_ids, provision_failed, run_blocking};
use crate::guest::RECORD_FILE;
use crate::machine::{self, Machine};
use crate::record::Record;
use crate::tools_drive::ToolsDrive;
use crate::vm::{self, SharedDrives, VmSpec};
use crate::{Error, GuestImage, Size};
use async_trait::async_trait;
use compute_api::{MachineId, MachineState, NodeProvider, ProvisionError, VmProvider, VmRequest, VmState};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The request to shut down is repeated at this interval, because a booting guest can miss it. systemd skips the
/// orderly shutdown if it gets more than seven requests in two seconds.
const SHUTDOWN_REQUEST_INTERVAL: Duration = Duration::from_secs(2);

impl HostProvider {
    /// Sets the image of new plain VMs, and the executable on their tools drive, which is built unless it is
    /// cached. Without an image, the provider declines to start VMs, but still observes and stops existing ones.
    ///
    /// # Errors
    /// When `program` is not an executable of the host's architecture, or the drive cannot be written.
    pub async fn set_guest_image(&self, image: GuestImage, program: &Path) -> Result<(), Error> {
        let (options, program) = (self.inner.options.clone(), program.to_owned());
        let tools = run_blocking(move || ToolsDrive::ensure(&options.cache_options(), &program)).await??;
        *self.inner.vm_drives.lock() = Some(Arc::new(SharedDrives { image, tools }));
        Ok(())
    }
}

impl Inner {
    async fn start_vm(&self, request: VmRequest) -> Result<(), ProvisionError> {
        let requested_ms = machine::now_ms();
        let (id, size) = (request.id.clone(), Size { cpus: request.cpus, memory_mib: request.memory_mib });
        let start = async {
            let drives = self.vm_drives.lock().clone();
            let drives = drives.ok_or_else(|| ProvisionError::Declined("this host has no guest image".to_owned()))?;
            let start = async {
                vm::validate(&request, &drives.image)?;
                let (acceleration, options) = (self.ensure_boot_files().await?.acceleration, self.options.clone());
                let (cpu_features, firecracker) = (self.options.cpu_features, self.firecracker.get().cloned());
                run_blocking(move || {
                    let spec = VmSpec { request: &request, drives: &drives, acceleration, cpu_features, requested_ms };
                    Machine::start(&request.id, options, |dir, log_writers, options| match firecracker {
                        Some(firecracker) => firecracker.start_vm(&spec, dir, log_writers, options),
                        None => spec.run(dir, log_writers, options),
                    })
                })
                .await?
            };
            start.await.map_err(|error| provision_failed(&error))
        };
        self.start_once(&id, size, start).await
    }
}

#[async_trait]
impl VmProvider for HostProvider {
    async fn start_vm(&self, request: &VmRequest) -> Result<(), ProvisionError> {
        let (inner, request) = (self.inner.clone(), request.clone());
        // Use a separate task, so that cancellation cannot leave a partly created VM.
        let task = runtime::spawn(async move { inner.start_vm(request).await });
        task.await.map_err(|_| provision_failed(&Error::ShuttingDown))?
    }

    async fn observe_vm(&self, id: &MachineId) -> VmState {
        let Some(slot) = self.inner.slot(id) else { return VmState::NotFound };
        let Some(machine) = slot.machine.get().cloned() else { return VmState::Running };
        let observe = move || match machine.poll() {
            MachineState::Starting | MachineState::Running => VmState::Running,
            MachineState::Unknown { reason } => VmState::Unknown { message: reason },
            MachineState::Lost { reason: message } => {
                machine.end_reason().map_or(VmState::NotFound, |reason| VmState::Ended { reason, message })
            }
        };
        run_blocking(observe).await.unwrap_or_else(|error| VmState::Unknown { message: error.to_string() })
    }

    async fn stop_vm(&self, id: &MachineId, grace_period: Duration) -> Result<(), String> {
        let wait_for_exit = async || {
            while self.observe_vm(id).await == VmState::Running {
                tokio::time::sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        let shut_down = async {
            loop {
                if let Some(Err(error)) = self.inner.with_monitor(id, Machine::request_shutdown).await {
                    tracing::debug!(%id, %error, "cannot ask a VM to shut down");
                }
                if tokio::time::timeout(SHUTDOWN_REQUEST_INTERVAL, wait_for_exit()).await.is_ok() {
                    return;
                }
            }
        };
        if !grace_period.is_zero() && tokio::time::timeout(grace_period, shut_down).await.is_err() {
            tracing::info!(%id, "killing a VM that did not shut down within its grace period");
        }
        self.release(id).await
    }

    async fn list_vms(&self) -> Result<Vec<MachineId>, String> {
        let dir = self.inner.options.machines_dir();
        let list = move || {
            let mut vms = Vec::new();
            for id in machine_ids(&dir)? {
                if Record::read(&dir.join(&id.0).join(RECORD_FILE))?.is_some_and(|record| record.is_general_purpose) {
                    vms.push(id);
                }
            }
            Ok(vms)
        };
        run_blocking(list).await.and_then(|vms| vms).map_err(|error| runtime::error_chain(&error))
    }

    fn boots_other_images(&self) -> bool {
        // Every image needs the tools drive.
        self.inner.vm_drives.lock().is_some()
    }
}

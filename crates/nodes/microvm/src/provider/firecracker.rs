//! Selects Firecracker as the VMM of a provider's new machines.

use super::{HostProvider, Inner, run_blocking};
use crate::firecracker::check::unusable;
use crate::{Error, Firecracker, acceleration};

impl HostProvider {
    /// Runs new machines with Firecracker instead of QEMU. Such a machine has no cluster network, cannot attach disks and
    /// cannot be suspended, which suits the machines that a host rents out. Adopted machines keep their VMM.
    ///
    /// Open the provider with [restricted](Firecracker::restrict) options, and call this before it prepares or starts a
    /// machine. Only the first call has an effect.
    pub fn use_firecracker(&self, firecracker: Firecracker) {
        let _ = self.inner.firecracker.set(firecracker);
    }

    /// Boots a guest with KVM, which can hang although `/dev/kvm` opens.
    pub async fn test_kvm_for_firecracker(&self) -> Result<(), Error> {
        let (options, boot_files) = (self.inner.options.clone(), self.inner.ensure_boot_files().await?);
        let failure = run_blocking(move || acceleration::test_kvm(&options, &boot_files.kernel)).await??;
        failure.map_or(Ok(()), |failure| {
            Err(unusable(&format!(
                "the test boot with KVM failed: {failure}. If KVM works and is only slow, pass --acceleration kvm"
            )))
        })
    }
}

impl Inner {
    /// Checks that this host can run Firecracker, if the provider uses it.
    pub(super) async fn check_firecracker(&self) -> Result<(), Error> {
        let Some(firecracker) = self.firecracker.get().cloned() else { return Ok(()) };
        let options = self.options.clone();
        run_blocking(move || firecracker.check_host(&options)).await?
    }
}

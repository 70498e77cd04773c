//! Firecracker as the VMM of the machines that a host rents out.
//!
//! Such a machine has the same directory, record, boot files, jail, cgroup and network process as one of QEMU. It also
//! has a [`Setup`], from which its process is started. It differs in these ways:
//!
//! - It has one network card, so it shares no network with other machines.
//! - It cannot attach disks, and is neither restored from a snapshot nor suspended.
//! - Firecracker exits when its guest reboots, and keeps running when its guest powers off. See [`end`].

mod api;
pub(crate) mod check;
mod config;
pub(crate) mod end;
mod process;
mod setup;

pub(crate) use api::press_ctrl_alt_del;
pub(crate) use process::find_processes;
pub(crate) use setup::Setup;

use crate::guest::{self, RECORD_FILE, SEED_FILE};
use crate::launch::LaunchSpec;
use crate::qemu::Memory;
use crate::record::{Record, Timings};
use crate::vm::{self, VmSpec};
use crate::vmm::LogWriters;
use crate::{Acceleration, AccelerationChoice, Error, HostOptions, files, network, qemu, seed};
use os_linux::process::Process;
use std::path::{Path, PathBuf};

/// The maximum number of virtual CPUs that Firecracker supports.
const MAX_CPUS: u32 = 32;

/// The Firecracker program, for [`HostProvider::use_firecracker`](crate::HostProvider::use_firecracker).
#[derive(Clone, Debug)]
pub struct Firecracker {
    program: PathBuf,
}

impl Firecracker {
    /// Uses the executable at this path, or the one of this name in `PATH`.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into() }
    }

    /// Restricts options to the machines that Firecracker can run.
    pub fn restrict(options: &mut HostOptions) {
        options.acceleration = AccelerationChoice::Fixed(Acceleration::Kvm);
        options.max_cpus = options.max_cpus.min(MAX_CPUS);
    }

    /// The absolute path of the executable, if it exists.
    fn resolve_program(&self) -> PathBuf {
        let program = qemu::resolve_program(&self.program);
        program.canonicalize().unwrap_or(program)
    }

    /// Starts a node in `dir`. The caller saves the returned record, or releases the machine after an error.
    pub(crate) fn start_node(
        &self,
        spec: &LaunchSpec,
        dir: &Path,
        log_writers: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Record, Process), Error> {
        let seed = seed::Seed::build(&spec.request, options)?;
        let join_drive = seed::build_join_drive(&spec.request)?;
        let record = Record::new(Timings { requested_ms: spec.requested_ms, ..Timings::default() })?;
        files::create_dir(dir)?;
        record.write(&dir.join(RECORD_FILE))?;
        guest::write_drives(dir, &seed.image, &join_drive)?;
        guest::create_disk(dir, spec.hardware.disk_mib)?;
        let guest = guest::node_vm_config(dir, spec.hardware, Memory::Anonymous, &spec.boot_files, options);
        let setup = Setup::new(self.resolve_program(), &spec.request.id, guest, seed.required_endpoints)?;
        setup.write(dir)?;
        setup.start(dir, record, log_writers, options)
    }

    /// Like [`Self::start_node`], for a plain VM.
    pub(crate) fn start_vm(
        &self,
        spec: &VmSpec<'_>,
        dir: &Path,
        log_writers: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Record, Process), Error> {
        if spec.request.image.is_none() {
            spec.drives.image.check_unchanged()?;
        }
        let mut record = Record::new(Timings { requested_ms: spec.requested_ms, ..Timings::default() })?;
        record.is_general_purpose = true;
        files::create_dir(dir)?;
        record.write(&dir.join(RECORD_FILE))?;
        files::write_atomically(&dir.join(SEED_FILE), &[&vm::build_seed(spec.request)?])?;
        let mut guest = spec.vm_config(dir, options);
        setup::copy_base_image(dir, &mut guest, spec.request.disk_mib, options)?;
        let endpoints = spec.request.allowed_urls.iter().flat_map(|url| network::url_endpoints(url)).collect();
        let mut setup = Setup::new(self.resolve_program(), &spec.request.id, guest, endpoints)?;
        setup.retain_boot_files(dir)?;
        setup.write(dir)?;
        setup.start(dir, record, log_writers, options)
    }
}

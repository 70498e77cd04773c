//! Creates a plain VM, which boots a [`GuestImage`] instead of the node agent.
//!
//! It has the same directory, state file (`Record`), confinement and network isolation as the VM of a rented node.

pub(crate) mod end;
mod overlay;

use crate::guest::{CONSOLE_FILE, QEMU_LOG_FILE, RECORD_FILE, SEED_FILE, process_name};
use crate::iso9660::{self, File};
use crate::machine::now_ms;
use crate::platform::Platform;
use crate::qemu::{Drive, Memory, VmConfig};
use crate::record::{Record, Timings};
use crate::standalone::LARGE_TRANSLATION_CACHE_MIB;
use crate::tools_drive::ToolsDrive;
use crate::vmm::{self, LogWriters};
use crate::{Acceleration, Architecture, Error, GuestImage, HostOptions, files, launch, network};
use compute_api::VmRequest;
use compute_api::vm::MAX_USER_DATA_BYTES;
use microvm_images::FileVersion;
use os_linux::process::Process;
use std::path::Path;

const OVERLAY_FILE: &str = "disk.qcow2";
/// The file that receives QEMU's monitor events.
const EVENT_LOG_FILE: &str = "events.log";

/// The kernel halts after a panic, because the host could not tell a reset from a reboot.
const KERNEL_COMMAND_LINE: &str = "quiet panic=0 cryptomgr.notests";
const MAX_HOSTNAME_BYTES: usize = 63;

/// The drives that all VMs of a provider share.
#[derive(Debug)]
pub(crate) struct SharedDrives {
    pub image: GuestImage,
    pub tools: ToolsDrive,
}

/// Checks the parts of a request that nodes do not have.
pub(crate) fn validate(request: &VmRequest, image: &GuestImage) -> Result<(), Error> {
    let VmRequest { hostname, disk_mib, user_data, .. } = request;
    let min_disk_mib = match &request.image {
        Some(requested) => FileVersion::read(&requested.rootfs)?.mib(),
        None => image.min_disk_mib(),
    };
    let max_disk_mib = overlay::MAX_DISK_MIB;
    let is_dns_label = (1..=MAX_HOSTNAME_BYTES).contains(&hostname.len())
        && hostname.trim_matches('-') == hostname
        && hostname.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let cause = if !is_dns_label {
        format!("the hostname {hostname:?} is not a DNS label")
    } else if !(min_disk_mib..=max_disk_mib).contains(disk_mib) {
        format!("a disk of {disk_mib} MiB requested; must be between {min_disk_mib} and {max_disk_mib}")
    } else if user_data.expose().len() > MAX_USER_DATA_BYTES {
        format!("the user data is larger than {MAX_USER_DATA_BYTES} bytes")
    } else {
        return Ok(());
    };
    Err(Error::Request(cause))
}

/// The parameters of a new VM.
pub(crate) struct VmSpec<'a> {
    pub request: &'a VmRequest,
    pub drives: &'a SharedDrives,
    pub acceleration: Acceleration,
    pub cpu_features: crate::CpuFeatures,
    /// When the VM was requested, in milliseconds since the Unix epoch.
    pub requested_ms: u64,
}

impl VmSpec<'_> {
    /// Starts the VM in `dir`. The caller saves the returned record, or releases the VM after an error.
    pub(crate) fn run(
        &self,
        dir: &Path,
        log_writers: &mut LogWriters,
        options: &HostOptions,
    ) -> Result<(Record, Process), Error> {
        let request = self.request;
        if options.architecture() != Architecture::NATIVE {
            return Err(Error::Request("a plain VM must have the host's architecture".to_owned()));
        }
        if request.image.is_none() {
            self.drives.image.check_unchanged()?;
        }
        let endpoints: Vec<_> = request.allowed_urls.iter().flat_map(|url| network::url_endpoints(url)).collect();
        let mut record = Record::new(Timings { requested_ms: self.requested_ms, ..Timings::default() })?;
        record.is_general_purpose = true;
        let (vmm_links, network_links) = launch::create_dir_and_links(dir, &record, &endpoints, options)?;
        files::write_atomically(&dir.join(SEED_FILE), &[&build_seed(request)?])?;
        overlay::create(&dir.join(OVERLAY_FILE), request.disk_mib)?;

        // The VM shares its network with no other. Connect it first, so that an error leaves no QEMU to stop.
        let network_name = format!("rented/{}", request.id);
        record.network_process = Some(network::connect(options, &network_name, &request.id.0, network_links)?.into());
        record.timings.started_ms = Some(now_ms());
        record.write(&dir.join(RECORD_FILE))?;
        let process = vmm::start(dir, self.vm_config(dir, options), vmm_links, log_writers, options)?;
        record.process = Some(process.id().into());
        Ok((record, process))
    }

    pub(crate) fn vm_config(&self, dir: &Path, options: &HostOptions) -> VmConfig {
        let SharedDrives { image, tools } = self.drives;
        let (kernel, initramfs, rootfs) = match &self.request.image {
            Some(requested) => (&requested.kernel, &requested.initramfs, &requested.rootfs),
            None => (&image.kernel.path, &image.initramfs.path, &image.rootfs.path),
        };
        let base = Some(rootfs.clone());
        VmConfig {
            name: process_name(dir),
            platform: Platform::of(options.architecture()),
            acceleration: self.acceleration,
            translation_cache_mib: LARGE_TRANSLATION_CACHE_MIB,
            cpus: self.request.cpus,
            cpu_features: self.cpu_features,
            memory_mib: self.request.memory_mib,
            memory: Memory::Anonymous,
            kernel: kernel.clone(),
            initramfs: Some(initramfs.clone()),
            kernel_command_line: KERNEL_COMMAND_LINE,
            has_node_devices: true,
            has_balloon: true,
            can_reboot: true,
            descriptors: None,
            // The image's initramfs relies on this order.
            drives: vec![
                Drive { serial: "root".into(), path: dir.join(OVERLAY_FILE), writable: true, base },
                Drive::read_only("cidata", dir.join(SEED_FILE)),
                Drive::read_only("tools", tools.path()),
            ],
            console_path: dir.join(CONSOLE_FILE),
            log_path: dir.join(QEMU_LOG_FILE),
            event_log_path: Some(dir.join(EVENT_LOG_FILE)),
        }
    }
}

/// Builds the drive that cloud-init's NoCloud datasource reads.
pub(crate) fn build_seed(request: &VmRequest) -> Result<Vec<u8>, Error> {
    // Without quotes, YAML would read a hostname such as `123` or `no` as another type.
    let meta_data = format!("instance-id: \"{}\"\nlocal-hostname: \"{}\"\n", request.id, request.hostname);
    let files = [
        File { name: "user-data", content: request.user_data.expose().as_bytes() },
        File { name: "meta-data", content: meta_data.as_bytes() },
    ];
    iso9660::build_image("cidata", &files).ok_or_else(|| Error::Request("the seed image is too large".to_owned()))
}

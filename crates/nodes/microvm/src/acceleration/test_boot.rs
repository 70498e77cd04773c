//! Boots the guests' kernel without a disk, in the same confinement as a node.

use super::{Acceleration, TRANSLATION_CACHE_MIB};
use crate::platform::Platform;
use crate::qemu::{self, Memory, VmConfig};
use crate::{CpuFeatures, Error, HostOptions, files, launch, vmm};
use os_linux::process::Process;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MEMORY_MIB: u32 = 256;
const MAX_LOG_EXCERPT_BYTES: u64 = 600;
/// The panic that ends a complete boot. Any other one shows a fault.
const BOOT_END_MESSAGE: &str = "Unable to mount root fs";
const BOOT_START_MESSAGE: &str = "Linux version";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Booted,
    TimedOut(Duration),
    /// QEMU has exited too early, with this explanation.
    Exited(String),
}

impl Outcome {
    pub(super) fn failure(self) -> Option<String> {
        match self {
            Self::Booted => None,
            Self::TimedOut(timeout) => Some(format!("it timed out after {timeout:?}")),
            Self::Exited(explanation) => Some(format!("QEMU exited: {explanation}")),
        }
    }
}

/// Under KVM, the boot must complete. An emulated one is slow, and only has to start.
pub(super) fn run(
    options: &HostOptions,
    kernel_image: &Path,
    acceleration: Acceleration,
    timeout: Duration,
    should_continue: &dyn Fn() -> bool,
) -> Result<Outcome, Error> {
    let (kernel_command_line, marker) = match acceleration {
        // Each character on the console costs exits to QEMU, which are slow on a host that is a VM itself.
        Acceleration::Kvm => ("quiet panic=-1 cryptomgr.notests", BOOT_END_MESSAGE),
        Acceleration::Tcg => ("panic=-1 cryptomgr.notests", BOOT_START_MESSAGE),
    };
    let (dir, _lock) = files::create_locked_temp_dir(&options.cache_dir)?;
    let guest = VmConfig {
        name: format!("socialweb-probe-{}", std::process::id()),
        platform: Platform::of(options.architecture()),
        acceleration,
        translation_cache_mib: TRANSLATION_CACHE_MIB,
        cpus: 1,
        cpu_features: CpuFeatures::default(),
        memory_mib: MEMORY_MIB,
        memory: Memory::Anonymous,
        kernel: kernel_image.to_owned(),
        initramfs: None,
        kernel_command_line,
        has_node_devices: false,
        has_balloon: false,
        can_reboot: false,
        descriptors: None,
        drives: Vec::new(),
        console_path: dir.join("console.log"),
        log_path: dir.join("qemu.log"),
        event_log_path: None,
    };
    let outcome = vmm::start_test_boot(guest.clone(), options).and_then(|process| {
        let outcome = wait_for_marker(&process, &guest, marker, timeout, options, should_continue);
        launch::kill(&process, options);
        outcome
    });
    files::remove(&dir)?;
    outcome
}

fn wait_for_marker(
    process: &Process,
    guest: &VmConfig,
    marker: &str,
    timeout: Duration,
    options: &HostOptions,
    should_continue: &dyn Fn() -> bool,
) -> Result<Outcome, Error> {
    let started_at = Instant::now();
    loop {
        // Check for exit before reading the console, so that the final output is included.
        let has_exited = process.wait_ended(POLL_INTERVAL).map_err(Error::file("wait for", &options.qemu))?;
        let console = files::read_tail(&guest.console_path, options.max_log_bytes).unwrap_or_default();
        if console.contains(marker) {
            return Ok(Outcome::Booted);
        }
        if has_exited {
            let log = files::read_tail(&guest.log_path, MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
            let panic = console.lines().find(|line| line.contains("Kernel panic"));
            let lines: Vec<&str> = qemu::diagnostic_lines(&log).chain(panic).collect();
            return Ok(Outcome::Exited(lines.join("; ")));
        }
        if !should_continue() {
            return Err(Error::ShuttingDown);
        }
        if started_at.elapsed() >= timeout {
            return Ok(Outcome::TimedOut(timeout));
        }
    }
}

//! Chooses between KVM and emulation with a test boot, because KVM can hang even if `/dev/kvm` opens.

use crate::kernel::Kernel;
use crate::options::AccelerationChoice;
use crate::qemu::{self, Memory, VmConfig};
use crate::{Error, HostOptions, files};
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const KVM_DEVICE: &str = "/dev/kvm";
const PROBE_MEMORY_MIB: u32 = 256;
/// The size of an emulated node's translation cache, which is allocated on demand. With a quarter of this, QEMU
/// retranslates most code for each Pod, and Pods take six times as long to start.
pub(crate) const TRANSLATION_CACHE_MIB: u32 = 128;
const MAX_LOG_EXCERPT_BYTES: u64 = 600;

/// The accelerator that runs guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acceleration {
    /// Hardware virtualisation.
    Kvm,
    /// QEMU's emulation.
    Tcg,
}

impl Acceleration {
    /// Returns the value of QEMU's `-accel` option.
    pub(crate) fn accel_argument(self, translation_cache_mib: u32) -> String {
        match self {
            Self::Kvm => "kvm".to_owned(),
            Self::Tcg => format!("tcg,thread=multi,tb-size={translation_cache_mib}"),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Kvm => "KVM",
            Self::Tcg => "emulation",
        }
    }
}

/// A cached probe result and the conditions under which it is valid.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CachedProbe {
    boot_id: String,
    kernel_sha256: String,
    kvm_opens: bool,
    acceleration: Acceleration,
}

/// Selects the accelerator, probing once per kernel and host boot. The caller holds the cache lock.
pub(crate) fn choose(
    options: &HostOptions,
    kernel: &Kernel,
    should_continue: &dyn Fn() -> bool,
) -> Result<Acceleration, Error> {
    if let AccelerationChoice::Fixed(acceleration) = options.acceleration {
        return Ok(acceleration);
    }
    let boot_id = os_linux::process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?;
    let kvm_opens = check_kvm_access().is_ok();
    let path = options.cache_dir.join("acceleration.json");
    let cached = fs::read(&path).ok().and_then(|json| serde_json::from_slice::<CachedProbe>(&json).ok());
    if let Some(cached) = cached
        && (cached.boot_id == boot_id, &cached.kernel_sha256, cached.kvm_opens)
            == (true, &kernel.manifest.image_sha256, kvm_opens)
    {
        return Ok(cached.acceleration);
    }
    let acceleration = probe(options, kernel, kvm_opens, should_continue)?;
    let kernel_sha256 = kernel.manifest.image_sha256.clone();
    let result = CachedProbe { boot_id, kernel_sha256, kvm_opens, acceleration };
    let json = serde_json::to_vec(&result).map_err(|error| Error::Kernel(error.to_string()))?;
    files::write_atomically(&path, &[&json])?;
    tracing::info!(acceleration = acceleration.name(), "probed how microVMs run on this host");
    Ok(acceleration)
}

/// Checks that `/dev/kvm` can be opened.
pub(crate) fn check_kvm_access() -> std::io::Result<()> {
    OpenOptions::new().read(true).write(true).open(KVM_DEVICE).map(drop)
}

fn probe(
    options: &HostOptions,
    kernel: &Kernel,
    kvm_opens: bool,
    should_continue: &dyn Fn() -> bool,
) -> Result<Acceleration, Error> {
    let test_boot =
        |acceleration, marker, timeout| test_boot(options, kernel, acceleration, (marker, timeout), should_continue);
    if kvm_opens {
        match test_boot(Acceleration::Kvm, "Kernel panic", options.kvm_probe_timeout) {
            Ok(()) => return Ok(Acceleration::Kvm),
            Err(error @ (Error::Program { .. } | Error::ShuttingDown)) => return Err(error),
            Err(error) => tracing::info!(%error, "KVM does not work here"),
        }
    }
    test_boot(Acceleration::Tcg, "Linux version", options.tcg_probe_timeout)?;
    Ok(Acceleration::Tcg)
}

/// Boots the kernel until it prints a marker or a timeout expires. There is no root file system, so a successful boot
/// ends in a panic.
fn test_boot(
    options: &HostOptions,
    kernel: &Kernel,
    acceleration: Acceleration,
    marker_and_timeout: (&str, Duration),
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    let dir = files::temp_path(&options.cache_dir);
    files::create_dir(&dir)?;
    let result = test_boot_in(&dir, options, kernel, acceleration, marker_and_timeout, should_continue);
    files::remove(&dir)?;
    result
}

fn test_boot_in(
    dir: &Path,
    options: &HostOptions,
    kernel: &Kernel,
    acceleration: Acceleration,
    (marker, timeout): (&str, Duration),
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    let guest = VmConfig {
        name: format!("socialweb-probe-{}", std::process::id()),
        acceleration,
        translation_cache_mib: TRANSLATION_CACHE_MIB,
        cpus: 1,
        cpu_features: crate::CpuFeatures::default(),
        memory_mib: PROBE_MEMORY_MIB,
        memory: Memory::Anonymous,
        kernel: kernel.image.clone(),
        initramfs: None,
        kernel_command_line: "console=ttyS0 panic=-1 cryptomgr.notests",
        has_node_devices: false,
        has_balloon: false,
        can_reboot: false,
        descriptors: None,
        drives: Vec::new(),
        console_path: dir.join("console.log"),
        log_path: dir.join("qemu.log"),
        event_log_path: None,
    };
    let started_at = Instant::now();
    let process = qemu::start_unconfined(&guest, options)?;
    let boot_error = |detail: String| Error::Boot { acceleration: acceleration.name(), detail };
    let result = loop {
        // Check for exit before reading the console, so that the final output is included.
        let exited = process.wait_ended(POLL_INTERVAL).map_err(|error| boot_error(error.to_string()))?;
        let console = files::read_tail(&guest.console_path, options.max_log_bytes).unwrap_or_default();
        if console.contains(marker) {
            break Ok(());
        }
        let log = files::read_tail(&guest.log_path, MAX_LOG_EXCERPT_BYTES).unwrap_or_default();
        if exited {
            break Err(boot_error(format!("QEMU exited: {}", log.trim().replace('\n', "; "))));
        }
        if !should_continue() {
            break Err(Error::ShuttingDown);
        }
        if started_at.elapsed() >= timeout {
            break Err(boot_error(format!("timed out after {timeout:?}; QEMU output: {:?}", log.trim())));
        }
    };
    process.kill().map_err(|error| boot_error(error.to_string()))?;
    if !process.wait_ended(options.release_timeout).map_err(|error| boot_error(error.to_string()))? {
        tracing::warn!(pid = process.id().pid, "the probe's QEMU did not exit");
    }
    // Reap the zombie. Its status is irrelevant.
    let _ = process.reap();
    result
}

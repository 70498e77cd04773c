//! Chooses between KVM and emulation with a test boot, because KVM can hang even if `/dev/kvm` opens.

use crate::kernel::Kernel;
use crate::options::AccelerationChoice;
use crate::qemu::{self, Guest, Memory};
use crate::{Error, HostOptions, files};
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const KVM_DEVICE: &str = "/dev/kvm";
const MEMORY_MIB: u32 = 256;
/// The size of an emulated node's translation cache, which is allocated on demand. With a quarter of this, QEMU
/// retranslates most code for each Pod, and Pods take six times as long to start.
pub(crate) const TRANSLATION_CACHE_MIB: u32 = 128;
const MAX_DETAIL_BYTES: u64 = 600;

/// The accelerator that runs guests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acceleration {
    /// Hardware virtualisation.
    Kvm,
    /// QEMU's emulation.
    Tcg,
}

impl Acceleration {
    pub(crate) fn argument(self, translation_cache_mib: u32) -> String {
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
    let kvm_opens = kvm_opens().is_ok();
    let path = options.cache_dir.join("acceleration.json");
    let stored = fs::read(&path).ok().and_then(|json| serde_json::from_slice::<CachedProbe>(&json).ok());
    if let Some(stored) = stored
        && (stored.boot_id == boot_id, &stored.kernel_sha256, stored.kvm_opens)
            == (true, &kernel.manifest.image_sha256, kvm_opens)
    {
        return Ok(stored.acceleration);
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
pub(crate) fn kvm_opens() -> std::io::Result<()> {
    OpenOptions::new().read(true).write(true).open(KVM_DEVICE).map(drop)
}

fn probe(
    options: &HostOptions,
    kernel: &Kernel,
    kvm_opens: bool,
    should_continue: &dyn Fn() -> bool,
) -> Result<Acceleration, Error> {
    let boot = |acceleration, marker, timeout| boot(options, kernel, acceleration, (marker, timeout), should_continue);
    if kvm_opens {
        match boot(Acceleration::Kvm, "Kernel panic", options.kvm_probe_timeout) {
            Ok(()) => return Ok(Acceleration::Kvm),
            Err(error @ (Error::Program { .. } | Error::ShuttingDown)) => return Err(error),
            Err(error) => tracing::info!(%error, "KVM does not work here"),
        }
    }
    boot(Acceleration::Tcg, "Linux version", options.tcg_probe_timeout)?;
    Ok(Acceleration::Tcg)
}

/// Boots the kernel until it prints a marker or a timeout expires. There is no root file system, so a successful boot
/// ends in a panic.
fn boot(
    options: &HostOptions,
    kernel: &Kernel,
    acceleration: Acceleration,
    until: (&str, Duration),
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    let dir = files::temp_path(&options.cache_dir);
    files::create_dir(&dir)?;
    let result = boot_in(&dir, options, kernel, acceleration, until, should_continue);
    files::remove(&dir)?;
    result
}

fn boot_in(
    dir: &Path,
    options: &HostOptions,
    kernel: &Kernel,
    acceleration: Acceleration,
    (marker, timeout): (&str, Duration),
    should_continue: &dyn Fn() -> bool,
) -> Result<(), Error> {
    let guest = Guest {
        name: format!("socialweb-probe-{}", std::process::id()),
        acceleration,
        translation_cache_mib: TRANSLATION_CACHE_MIB,
        cpus: 1,
        memory_mib: MEMORY_MIB,
        memory: Memory::Empty,
        kernel: kernel.image.clone(),
        initramfs: None,
        command_line: "console=ttyS0 panic=-1 cryptomgr.notests",
        node_devices: false,
        descriptors: None,
        drives: Vec::new(),
        console: dir.join("console.log"),
        log: dir.join("qemu.log"),
    };
    let start = Instant::now();
    let process = qemu::start(&guest, options)?;
    let failed = |detail: String| Error::Boot { acceleration: acceleration.name(), detail };
    let result = loop {
        // Check for exit before reading the console, so that the final output is included.
        let exited = process.wait_ended(POLL_INTERVAL).map_err(|error| failed(error.to_string()))?;
        let console = files::tail(&guest.console, options.max_log_bytes).unwrap_or_default();
        if console.contains(marker) {
            break Ok(());
        }
        let log = files::tail(&guest.log, MAX_DETAIL_BYTES).unwrap_or_default();
        if exited {
            break Err(failed(format!("QEMU exited: {}", log.trim().replace('\n', "; "))));
        }
        if !should_continue() {
            break Err(Error::ShuttingDown);
        }
        if start.elapsed() >= timeout {
            break Err(failed(format!("timed out after {timeout:?}; QEMU output: {:?}", log.trim())));
        }
    };
    process.kill().map_err(|error| failed(error.to_string()))?;
    if !process.wait_ended(options.release_timeout).map_err(|error| failed(error.to_string()))? {
        tracing::warn!(pid = process.id().pid, "the probe's QEMU did not exit");
    }
    // Reap the zombie. Its status is irrelevant.
    let _ = process.reap();
    result
}

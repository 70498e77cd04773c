//! Chooses between KVM and emulation with a test boot, because KVM can hang even if `/dev/kvm` opens.
//!
//! The result is cached until the host reboots. A timeout is no result, because the host may only have been busy. VMs are
//! then emulated until a later test succeeds. The tests are repeated at growing intervals.

mod test_boot;

use crate::kernel::Kernel;
use crate::options::AccelerationChoice;
use crate::{Architecture, Error, HostOptions, files, qemu};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_boot::Outcome;

const KVM_DEVICE: &str = "/dev/kvm";
const CACHE_FILE: &str = "acceleration.json";
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(60);
const RETRY_DELAY_FACTOR: u32 = 4;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(6 * 3600);
/// No node waits for a repeated test, so it gets this multiple of the time.
const RETRY_TIMEOUT_FACTOR: u32 = 2;
/// The size of an emulated node's translation cache, which is allocated on demand. With a quarter of this, QEMU
/// retranslates most code for each Pod, and Pods take six times as long to start.
pub(crate) const TRANSLATION_CACHE_MIB: u32 = 128;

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

/// The result of the test boots, and the conditions under which it is valid.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeResult {
    boot_id: String,
    kernel_sha256: String,
    kvm_opens: bool,
    qemu: PathBuf,
    pub acceleration: Acceleration,
    /// Why KVM is not used.
    pub kvm_failure: Option<String>,
    retry: Option<Retry>,
}

/// The next test of KVM, after a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Retry {
    delay: Duration,
    /// The host's uptime at which the test is due.
    due: Duration,
}

impl ProbeResult {
    /// Returns the cached result, if it is of this boot of the host, this QEMU and the present access to KVM.
    pub(crate) fn read(options: &HostOptions) -> Option<Self> {
        let result: Self = serde_json::from_slice(&fs::read(options.cache_dir.join(CACHE_FILE)).ok()?).ok()?;
        let is_valid = options.architecture() == Architecture::NATIVE
            && result.boot_id == os_linux::process::boot_id().ok()?
            && result.kvm_opens == check_kvm_access().is_ok()
            && result.qemu == qemu::resolve_program(&options.qemu);
        is_valid.then_some(result)
    }

    fn write(&self, options: &HostOptions) -> Result<(), Error> {
        let json = serde_json::to_vec(self).map_err(|error| Error::Kernel(error.to_string()))?;
        files::write_atomically(&options.cache_dir.join(CACHE_FILE), &[&json])
    }

    /// The time until KVM is tested again, or `None` if the result is final.
    pub(crate) fn retry_delay(&self) -> Option<Duration> {
        self.retry.map(|retry| retry.due.saturating_sub(uptime()))
    }

    fn record_kvm_test(&mut self, outcome: Outcome, uptime: Duration) {
        let previous_retry = self.retry.take();
        self.acceleration = if outcome == Outcome::Booted { Acceleration::Kvm } else { Acceleration::Tcg };
        if let Outcome::TimedOut(_) = outcome {
            let delay = previous_retry.map_or(FIRST_RETRY_DELAY, |retry| retry.delay * RETRY_DELAY_FACTOR);
            let delay = delay.min(MAX_RETRY_DELAY);
            self.retry = Some(Retry { delay, due: uptime + delay });
        }
        self.kvm_failure = outcome.failure().map(|failure| format!("the test boot with KVM failed: {failure}"));
    }
}

/// Selects the accelerator. The caller holds the cache lock.
pub(crate) fn choose(
    options: &HostOptions,
    kernel: &Kernel,
    should_continue: &dyn Fn() -> bool,
) -> Result<Acceleration, Error> {
    if let AccelerationChoice::Fixed(acceleration) = options.acceleration {
        return Ok(acceleration);
    }
    if options.architecture() != Architecture::NATIVE {
        return Ok(Acceleration::Tcg);
    }
    let cached = ProbeResult::read(options).filter(|cached| cached.kernel_sha256 == kernel.manifest.image_sha256);
    let result = cached.map_or_else(|| probe(options, kernel, should_continue), Ok)?;
    match &result.kvm_failure {
        Some(cause) => tracing::warn!(cause, "VMs are emulated, which is several times slower; see `host check`"),
        None => tracing::info!("VMs use KVM"),
    }
    Ok(result.acceleration)
}

fn probe(options: &HostOptions, kernel: &Kernel, should_continue: &dyn Fn() -> bool) -> Result<ProbeResult, Error> {
    let kvm_access = check_kvm_access();
    let mut result = ProbeResult {
        boot_id: os_linux::process::boot_id().map_err(Error::file("read the boot id of", Path::new("/proc")))?,
        kernel_sha256: kernel.manifest.image_sha256.clone(),
        kvm_opens: kvm_access.is_ok(),
        qemu: qemu::resolve_program(&options.qemu),
        acceleration: Acceleration::Tcg,
        kvm_failure: kvm_access.err().map(|error| format!("{KVM_DEVICE} cannot be opened: {error}")),
        retry: None,
    };
    let boot = |acceleration, timeout| test_boot::run(options, &kernel.image, acceleration, timeout, should_continue);
    if result.kvm_opens {
        let outcome = boot(Acceleration::Kvm, options.kvm_probe_timeout)?;
        result.record_kvm_test(outcome, uptime());
    }
    if result.acceleration == Acceleration::Tcg
        && let Some(detail) = boot(Acceleration::Tcg, options.tcg_probe_timeout)?.failure()
    {
        return Err(Error::Boot { acceleration: Acceleration::Tcg.name(), detail });
    }
    result.write(options)?;
    Ok(result)
}

/// Tests KVM again if that is due, and returns the cached result. It does not take the cache lock, for which nodes wait.
pub(crate) fn retry_if_due(
    options: &HostOptions,
    kernel_image: &Path,
    should_continue: &dyn Fn() -> bool,
) -> Result<Option<ProbeResult>, Error> {
    let is_due = |result: &ProbeResult| result.retry_delay().is_some_and(|delay| delay.is_zero());
    let cached = ProbeResult::read(options);
    if !cached.as_ref().is_some_and(is_due) {
        return Ok(cached);
    }
    // Another server that shares the cache may be running the test.
    let (path, limit) = (options.cache_dir.join("acceleration.lock"), options.fetch_timeout);
    let _lock = files::lock(&path, limit, should_continue)?.ok_or(Error::Locked { path, limit })?;
    let mut cached = ProbeResult::read(options);
    if let Some(result) = cached.as_mut().filter(|result| is_due(result)) {
        let timeout = options.kvm_probe_timeout * RETRY_TIMEOUT_FACTOR;
        let outcome = test_boot::run(options, kernel_image, Acceleration::Kvm, timeout, should_continue)?;
        result.record_kvm_test(outcome, uptime());
        result.write(options)?;
    }
    Ok(cached)
}

/// Boots the kernel with KVM, for a VMM that cannot fall back to emulation. Returns the cause of a failure.
pub(crate) fn test_kvm(options: &HostOptions, kernel_image: &Path) -> Result<Option<String>, Error> {
    let timeout = options.kvm_probe_timeout * RETRY_TIMEOUT_FACTOR;
    Ok(test_boot::run(options, kernel_image, Acceleration::Kvm, timeout, &|| true)?.failure())
}

/// Checks that `/dev/kvm` can be opened.
pub(crate) fn check_kvm_access() -> std::io::Result<()> {
    OpenOptions::new().read(true).write(true).open(KVM_DEVICE).map(drop)
}

fn uptime() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_is_tested_again() {
        let mut result = ProbeResult {
            boot_id: String::new(),
            kernel_sha256: String::new(),
            kvm_opens: true,
            qemu: PathBuf::new(),
            acceleration: Acceleration::Tcg,
            kvm_failure: None,
            retry: None,
        };
        let mut record = |outcome| {
            result.record_kvm_test(outcome, Duration::from_secs(1000));
            (result.acceleration, result.kvm_failure.is_some(), result.retry.map(|retry| retry.due.as_secs() - 1000))
        };
        let timeout = || Outcome::TimedOut(Duration::from_secs(8));
        for delay_seconds in [60, 240, 960, 3840, 15_360, 21_600, 21_600] {
            assert_eq!(record(timeout()), (Acceleration::Tcg, true, Some(delay_seconds)));
        }
        assert_eq!(record(Outcome::Booted), (Acceleration::Kvm, false, None));
        assert_eq!(record(timeout()), (Acceleration::Tcg, true, Some(60)));
        assert_eq!(record(Outcome::Exited("an early panic".into())), (Acceleration::Tcg, true, None));
    }
}

//! Checks KVM, and the version and the features of QEMU.

use super::{Finding, Severity, passed, problem};
use crate::acceleration::{self, ProbeResult};
use crate::platform::{self, Platform};
use crate::{Acceleration, AccelerationChoice, Architecture, HostOptions, program};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const QEMU_TIMEOUT: Duration = Duration::from_secs(20);
/// The oldest version that is tested, as major and minor number.
const MIN_QEMU_VERSION: (u32, u32) = (7, 2);
/// Some distributions build QEMU without some devices and network backends.
const REQUIRED_DEVICES: [&str; 5] =
    ["virtio-blk-pci", "virtio-net-pci", "virtio-scsi-pci", "scsi-hd", "virtio-balloon-pci"];
const REQUIRED_NETWORK_BACKENDS: [&str; 3] = ["user", "socket", "hubport"];

pub(super) fn check_kvm(options: &HostOptions) -> Finding {
    const NAME: &str = "kvm";
    const EMULATED: &str = "machines are emulated, several times slower";
    const ENABLE_KVM: &str =
        "enable virtualisation, load the module kvm_intel or kvm_amd on x86-64, and add yourself to the group kvm";
    let architecture = options.architecture();
    let is_emulation_chosen = options.acceleration == AccelerationChoice::Fixed(Acceleration::Tcg);
    if architecture != Architecture::NATIVE && !is_emulation_chosen {
        let detail = format!("{architecture} machines are emulated on this {} host", Architecture::NATIVE);
        return problem(NAME, Severity::Warning, detail, "omit --guest-architecture to use KVM");
    }
    match (options.acceleration, acceleration::check_kvm_access()) {
        (AccelerationChoice::Fixed(Acceleration::Tcg), _) => passed(NAME, "not used, as configured".to_owned()),
        (AccelerationChoice::Fixed(Acceleration::Kvm), Ok(())) => {
            passed(NAME, "/dev/kvm opens, and is used without a test boot".to_owned())
        }
        (AccelerationChoice::Fixed(Acceleration::Kvm), Err(error)) => {
            let detail = format!("/dev/kvm cannot be opened ({error}), and --acceleration kvm requires it");
            problem(NAME, Severity::Error, detail, ENABLE_KVM)
        }
        (AccelerationChoice::Probe, Err(error)) => {
            problem(NAME, Severity::Warning, format!("/dev/kvm cannot be opened ({error}); {EMULATED}"), ENABLE_KVM)
        }
        (AccelerationChoice::Probe, Ok(())) => {
            let Some(result) = ProbeResult::read(options) else {
                return passed(NAME, "/dev/kvm opens; a test boot will verify that it works".to_owned());
            };
            let Some(failure) = &result.kvm_failure else {
                return passed(NAME, "the test boot has succeeded".to_owned());
            };
            let fix = match result.retry_delay() {
                Some(delay) => format!(
                    "a running server tests KVM again in {} s; if it works and is only slow, pass --acceleration kvm",
                    delay.as_secs()
                ),
                None => "check the kernel's log, and stop any other hypervisor; then delete acceleration.json in the \
                         cache directory, and restart the server"
                    .to_owned(),
            };
            problem(NAME, Severity::Warning, format!("{failure}; {EMULATED}"), fix)
        }
    }
}

pub(crate) fn check_qemu(options: &HostOptions) -> Finding {
    const NAME: &str = "qemu";
    let run = |arguments: &[&str]| {
        program::run(Command::new(&options.qemu).args(arguments), &std::env::temp_dir(), QEMU_TIMEOUT)
    };
    let inspect = || {
        let (version, devices) = (run(&["--version"])?, run(&["-device", "help"])?);
        let backends = run(&["-M", "none", "-netdev", "help"])?;
        let mut missing = missing_features(&devices, &backends);
        missing.extend(missing_machine_type(&run(&["-machine", "help"])?, options.architecture()));
        Ok::<_, crate::Error>((version, missing))
    };
    let (version, missing) = match inspect() {
        Ok(inspected) => inspected,
        Err(error) => {
            let fix = if options.qemu.is_absolute() && options.qemu.exists() {
                "pass an executable QEMU program with --qemu".to_owned()
            } else {
                install_hint(options.architecture(), Path::new("/usr/bin/apt-get").exists())
            };
            return problem(NAME, Severity::Error, runtime::error_chain(&error), fix);
        }
    };
    let version = version.lines().next().unwrap_or_default();
    let (major, minor) = MIN_QEMU_VERSION;
    if !missing.is_empty() {
        let detail = format!("{} lacks {}", options.qemu.display(), missing.join(", "));
        problem(NAME, Severity::Error, detail, "install a complete build of QEMU, and pass it with --qemu")
    } else if parse_version(version).is_some_and(|version| version < MIN_QEMU_VERSION) {
        let fix = format!("install QEMU {major}.{minor} or newer");
        problem(NAME, Severity::Warning, format!("{version} is older than any tested version"), fix)
    } else {
        passed(NAME, version.to_owned())
    }
}

/// Compares the output of `-device help` and `-netdev help` with the features that machines use.
fn missing_features(devices: &str, backends: &str) -> Vec<String> {
    let missing_devices = REQUIRED_DEVICES.iter().filter(|name| !devices.contains(&format!("\"{name}\"")));
    let missing_backends = REQUIRED_NETWORK_BACKENDS.iter().filter(|name| backends.lines().all(|line| line != **name));
    let missing_devices = missing_devices.map(|name| format!("the device {name}"));
    missing_devices.chain(missing_backends.map(|name| format!("the network backend {name}"))).collect()
}

/// Looks for the guests' machine type in the output of `-machine help`.
fn missing_machine_type(machine_types: &str, architecture: Architecture) -> Option<String> {
    let required = Platform::of(architecture).machine_argument().split(',').next()?;
    let is_listed = machine_types.lines().any(|line| line.split_whitespace().next() == Some(required));
    (!is_listed).then(|| format!("the machine type {required} of {architecture} guests"))
}

/// Parses a line such as `QEMU emulator version 7.2.22 (Debian)`.
fn parse_version(line: &str) -> Option<(u32, u32)> {
    let mut numbers = line.split_once("version ")?.1.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn install_hint(architecture: Architecture, has_apt: bool) -> String {
    if has_apt {
        let package = Platform::of(architecture).qemu_package();
        format!("apt-get update && apt-get install -y --no-install-recommends {package}")
    } else {
        let program = platform::qemu_program(architecture);
        format!(
            "this host has no apt-get: install QEMU for {architecture} ({program}, or qemu-kvm on RHEL) with its package \
             manager, or pass --qemu"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reduced_or_old_build_is_recognized() {
        let devices: String = REQUIRED_DEVICES[1..].iter().map(|name| format!("name \"{name}\", bus PCI\n")).collect();
        let devices = format!("{devices}name \"virtio-blk-pci-transitional\", bus PCI\n");
        let missing = missing_features(&devices, "Available netdev backend types:\nsocket\nhubport\nvhost-user\n");
        assert_eq!(missing, ["the device virtio-blk-pci", "the network backend user"]);
        let x86_machines = "Supported machines are:\nq35  Standard PC (alias of pc-q35-7.2)\nnone  empty machine\n";
        assert_eq!(missing_machine_type(x86_machines, Architecture::Amd64), None);
        let missing = missing_machine_type(x86_machines, Architecture::Arm64);
        assert_eq!(missing.as_deref(), Some("the machine type virt of arm64 guests"));
        assert_eq!(parse_version("QEMU emulator version 10.0.2 (Debian 1:10.0.2+ds-2)"), Some((10, 0)));
        assert!(install_hint(Architecture::NATIVE, false).contains("no apt-get"));
    }
}

//! The QEMU machine and its Debian package for the guests of each architecture.

use crate::{Acceleration, CpuFeatures};
use node_api::Architecture;

/// The virtual hardware of a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Platform {
    /// QEMU's PC, for amd64.
    Q35,
    /// QEMU's generic Arm board, for arm64.
    Virt,
}

impl Platform {
    pub(crate) fn of(architecture: Architecture) -> Self {
        if architecture == Architecture::Arm64 { Self::Virt } else { Self::Q35 }
    }

    /// The value of QEMU's `-M` option.
    pub(crate) fn machine_argument(self) -> &'static str {
        match self {
            Self::Q35 => "q35",
            // The default interrupt controller supports only eight CPUs, and most hosts cannot virtualise it.
            Self::Virt => "virt,gic-version=max",
        }
    }

    /// The value of QEMU's `-cpu` option. With KVM, `max` alone includes the performance counters, and on amd64 nested
    /// virtualisation.
    pub(crate) fn cpu_argument(self, acceleration: Acceleration, features: CpuFeatures) -> String {
        let model = match (self, acceleration) {
            (Self::Q35, Acceleration::Kvm) if features.nested_virtualization => "max,pmu=off",
            (Self::Q35, Acceleration::Kvm) => "max,svm=off,vmx=off,pmu=off",
            // With ERMS or FSRM, a guest clears and copies memory with instructions that QEMU emulates byte by byte.
            (Self::Q35, Acceleration::Tcg) if features.nested_virtualization => "max,pmu=off,erms=off,fsrm=off",
            (Self::Q35, Acceleration::Tcg) => "max,svm=off,vmx=off,pmu=off,erms=off,fsrm=off",
            (Self::Virt, Acceleration::Kvm) => "max,pmu=off",
            // Emulated pointer authentication runs a cipher in each function call of the kernel.
            (Self::Virt, Acceleration::Tcg) => "max,pauth=off,pmu=off",
        };
        // QEMU 7.2 emulates the 256-bit AES instructions incorrectly, so a guest would encrypt long messages wrongly.
        if self == Self::Q35 && acceleration == Acceleration::Tcg && !features.emulated_vaes {
            return format!("{model},vaes=off");
        }
        model.to_owned()
    }

    /// The guest kernel's name for the serial port.
    pub(crate) fn console(self) -> &'static str {
        match self {
            Self::Q35 => "ttyS0",
            Self::Virt => "ttyAMA0",
        }
    }

    /// The Debian package that contains QEMU.
    pub(crate) fn qemu_package(self) -> &'static str {
        match self {
            Self::Q35 => "qemu-system-x86",
            Self::Virt => "qemu-system-arm",
        }
    }
}

/// The name of the QEMU program.
pub(crate) fn qemu_program(architecture: Architecture) -> String {
    format!("qemu-system-{}", architecture.machine_name())
}

//! Flags that select the program and the accelerator of the VMs on this host, and the admission of their memory.

use super::existing_file;
use clap::{Args, ValueEnum};
use microvm::{Acceleration, AccelerationChoice};
use std::ops::RangeInclusive;
use std::path::PathBuf;

const OVERCOMMIT_RATIOS: RangeInclusive<f64> = 1.0..=100.0;

#[derive(Args, Clone, Debug)]
pub(crate) struct VmmFlags {
    /// The QEMU program [default: qemu-system-ARCH in PATH, else /usr/libexec/qemu-kvm]
    #[arg(long, value_name = "FILE", value_parser = absolute_file, help_heading = "VMs")]
    pub(crate) qemu: Option<PathBuf>,
    /// How VMs run
    #[arg(long, value_name = "MODE", default_value = "auto", help_heading = "VMs")]
    acceleration: AccelerationMode,
    /// Promise VMs this multiple of the host's memory, from 1 to 100. Above 1, a VM is killed if the host runs out
    #[arg(long, value_name = "RATIO", default_value = "1", value_parser = overcommit_ratio, help_heading = "VMs")]
    pub(crate) memory_overcommit: f64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AccelerationMode {
    /// Use KVM if a test boot succeeds, and otherwise emulation
    Auto,
    /// Use KVM without a test
    Kvm,
    /// Use emulation, which is several times slower
    Emulation,
}

impl VmmFlags {
    pub(crate) fn acceleration(&self) -> AccelerationChoice {
        match self.acceleration {
            AccelerationMode::Auto => AccelerationChoice::Probe,
            AccelerationMode::Kvm => AccelerationChoice::Fixed(Acceleration::Kvm),
            AccelerationMode::Emulation => AccelerationChoice::Fixed(Acceleration::Tcg),
        }
    }
}

/// QEMU starts in another directory.
fn absolute_file(path: &str) -> Result<PathBuf, String> {
    std::path::absolute(existing_file(path)?).map_err(|error| error.to_string())
}

fn overcommit_ratio(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|ratio| OVERCOMMIT_RATIOS.contains(ratio)).ok_or("expected a number from 1 to 100")
}

//! Builds Firecracker's configuration file. Its paths are those in the jail, and it contains no secrets.

use super::Setup;
use node_api::disk::DRIVE_SERIALS_PARAMETER;
use os_linux::tap;
use serde_json::{Value, json};
use std::num::NonZeroU64;

pub(super) const KERNEL_PATH: &str = "/kernel";
pub(super) const INITRAMFS_PATH: &str = "/initramfs";

/// The guest resets through the keyboard controller, of which Firecracker emulates only a part. It has one serial port.
const KERNEL_PARAMETERS: &str = "reboot=k i8042.noaux i8042.nomux i8042.dumbkbd 8250.nr_uarts=1";
/// Each machine has its own NAT, so all use the same address.
const MAC_ADDRESS: &str = "52:54:00:12:34:56";
/// An idle drive may transfer the data of this period at once.
const BURST_MILLISECONDS: u64 = 100;

/// A CPU feature: its CPUID leaf, and its bit in the register ECX.
type CpuFeature = (u32, u32);
const VMX: CpuFeature = (0x1, 5);
const SVM: CpuFeature = (0x8000_0001, 2);
/// Firecracker itself hides the performance counters of Intel's CPUs.
const AMD_PERFORMANCE_COUNTERS: CpuFeature = (0x8000_0001, 23);

pub(super) fn drive_path(index: usize) -> String {
    format!("/drive{index}")
}

/// Builds the configuration. The limit on disk bandwidth applies to each drive, because drives cannot share one.
pub(super) fn build(setup: &Setup, disk_bytes_per_second: Option<NonZeroU64>) -> Value {
    let disk_limiter = disk_bytes_per_second.map(rate_limiter);
    let drives = setup.drives.iter().enumerate().map(|(index, drive)| {
        json!({
            "drive_id": drive.serial, "path_on_host": drive_path(index), "is_read_only": !drive.writable,
            // The data is temporary, so flushes are ignored.
            "is_root_device": false, "cache_type": "Unsafe", "rate_limiter": disk_limiter,
        })
    });
    // Firecracker cannot set a drive's serial number.
    let serials: Vec<&str> = setup.drives.iter().map(|drive| drive.serial.as_str()).collect();
    let command_line =
        format!("{} {KERNEL_PARAMETERS} {DRIVE_SERIALS_PARAMETER}={}", setup.kernel_command_line, serials.join(","));
    let balloon = json!({"amount_mib": 0, "deflate_on_oom": true, "free_page_reporting": true});
    json!({
        "boot-source": {
            "kernel_image_path": KERNEL_PATH,
            "initrd_path": setup.initramfs.as_ref().map(|_| INITRAMFS_PATH),
            "boot_args": command_line,
        },
        "machine-config": {"vcpu_count": setup.cpus, "mem_size_mib": setup.memory_mib},
        "cpu-config": {"cpuid_modifiers": hidden_cpu_features(setup).into_iter().map(hide).collect::<Value>()},
        "drives": drives.collect::<Value>(),
        "network-interfaces": [{"iface_id": "uplink", "host_dev_name": tap::INTERFACE_NAME, "guest_mac": MAC_ADDRESS}],
        "balloon": setup.has_balloon.then_some(balloon),
    })
}

fn rate_limiter(bytes_per_second: NonZeroU64) -> Value {
    let burst_bytes = bytes_per_second.get().div_ceil(1000 / BURST_MILLISECONDS);
    json!({"bandwidth": {"size": burst_bytes, "refill_time": BURST_MILLISECONDS}})
}

fn hidden_cpu_features(setup: &Setup) -> Vec<CpuFeature> {
    if setup.nested_virtualization { vec![AMD_PERFORMANCE_COUNTERS] } else { vec![AMD_PERFORMANCE_COUNTERS, VMX, SVM] }
}

/// Returns the modifier that clears a feature's bit. Firecracker keeps each bit that is written as `x`.
fn hide((leaf, bit): CpuFeature) -> Value {
    let bits: String = (0..u32::BITS).rev().map(|position| if position == bit { '0' } else { 'x' }).collect();
    let modifier = json!({"register": "ecx", "bitmap": format!("0b{bits}")});
    json!({"leaf": format!("{leaf:#x}"), "subleaf": "0x0", "flags": 0, "modifiers": [modifier]})
}

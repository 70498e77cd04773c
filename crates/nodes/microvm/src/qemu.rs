//! Builds QEMU's command line, which contains no secrets.

mod devices;
#[cfg(test)]
mod tests;

use crate::platform::Platform;
use crate::{Acceleration, CpuFeatures, HostOptions};
use os_linux::process::{DetachedOptions, Process, find_by_argument};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Logs are not rotated while the control plane is down. A log may then grow to this multiple of `max_log_bytes`.
const LOG_GROWTH_FACTOR: u64 = 4;

/// Arguments of every QEMU process: no default devices, and the seccomp filter.
pub(crate) const COMMON_ARGUMENTS: [&str; 6] = [
    "-nodefaults",
    "-no-user-config",
    "-display",
    "none",
    "-sandbox",
    "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny",
];

/// The name of a guest's memory in a migration stream. QEMU gives this name to the anonymous memory of a PC.
pub(crate) const MEMORY_ID: &str = "pc.ram";

/// The file descriptors that a node's QEMU process inherits.
#[derive(Clone, Debug)]
pub(crate) struct InheritedFds {
    /// The drives and the console, by path.
    pub files: BTreeMap<PathBuf, RawFd>,
    /// The listening socket of the monitor.
    pub monitor: RawFd,
    /// The sockets of the two network cards.
    pub links: [RawFd; 2],
}

/// A drive that the guest has from the start.
#[derive(Clone, Debug)]
pub(crate) struct Drive {
    /// The serial number by which the guest identifies the drive.
    pub serial: String,
    /// The raw image, or the qcow2 overlay if there is a `base`.
    pub path: PathBuf,
    /// Whether the guest may write. The data is temporary, so flushes are ignored.
    pub writable: bool,
    /// A read-only raw image that supplies the blocks which the guest has not written.
    pub base: Option<PathBuf>,
}

impl Drive {
    pub(crate) fn read_only(serial: &str, path: PathBuf) -> Self {
        Self { serial: serial.to_owned(), path, writable: false, base: None }
    }
}

/// The backing of a guest's memory, which determines whether it boots or is restored.
#[derive(Clone, Debug)]
pub(crate) enum Memory {
    /// Anonymous memory. The guest boots.
    Anonymous,
    /// A shared mapping of an empty file. The guest boots and can be snapshotted.
    Template(PathBuf),
    /// A private mapping of a snapshot. The guest waits until its device state is loaded.
    Snapshot(PathBuf),
    /// Like `Snapshot`, but the file belongs to this guest, which writes to it.
    SnapshotCopy(PathBuf),
    /// A private mapping of the memory that this guest had when it was suspended.
    Saved(PathBuf),
}

impl Memory {
    /// Whether the guest waits for its device state instead of booting.
    fn is_restored(&self) -> bool {
        matches!(self, Self::Snapshot(_) | Self::SnapshotCopy(_) | Self::Saved(_))
    }
}

/// The configuration of one VM.
#[derive(Clone, Debug)]
pub(crate) struct VmConfig {
    /// A name that is unique on this host. It identifies the process through [`name_argument`].
    pub name: String,
    pub platform: Platform,
    pub acceleration: Acceleration,
    /// Size of the translation cache under emulation.
    pub translation_cache_mib: u32,
    /// Virtual CPUs.
    pub cpus: u32,
    pub cpu_features: CpuFeatures,
    pub memory_mib: u32,
    pub memory: Memory,
    pub kernel: PathBuf,
    pub initramfs: Option<PathBuf>,
    /// Kernel command line, without the console.
    pub kernel_command_line: &'static str,
    /// Whether it has the two network cards and the SCSI controller of a node.
    pub has_node_devices: bool,
    /// Whether it has a balloon device, through which the guest returns its free memory to the host.
    pub has_balloon: bool,
    /// Whether a reset boots the guest again. Otherwise QEMU exits.
    pub can_reboot: bool,
    /// Without descriptors, QEMU opens its files by path and its network cards are not connected.
    pub descriptors: Option<InheritedFds>,
    /// Drives, in order.
    pub drives: Vec<Drive>,
    /// The file that receives the serial console.
    pub console_path: PathBuf,
    /// The file that receives QEMU's own output.
    pub log_path: PathBuf,
    /// The file that receives the events of a second monitor, which uses QEMU's standard input and output.
    pub event_log_path: Option<PathBuf>,
}

/// Returns the `-name` argument, which identifies the guest's process.
pub(crate) fn name_argument(name: &str) -> String {
    format!("guest={name},process={name}")
}

/// Builds QEMU's command line arguments.
pub(crate) fn arguments(guest: &VmConfig) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = Vec::new();
    let mut add = |option: &str, value: OsString| arguments.extend([OsString::from(option), value]);
    add("-name", name_argument(&guest.name).into());
    let files = guest.descriptors.as_ref().map(|descriptors| &descriptors.files);
    for (path, fd) in files.into_iter().flatten() {
        add("-add-fd", option_with_path(&format!("fd={fd},set={fd},opaque="), path, ""));
    }
    let path_for_qemu = |path: &Path| match files.and_then(|files| files.get(path)) {
        Some(fd) => PathBuf::from(format!("/dev/fdset/{fd}")),
        None => path.to_owned(),
    };
    let machine = guest.platform.machine_argument();
    let machine_type = match &guest.memory {
        Memory::Anonymous if guest.platform == Platform::Q35 => machine.to_owned(),
        Memory::Anonymous => {
            add("-object", format!("memory-backend-ram,id={MEMORY_ID},size={}M", guest.memory_mib).into());
            format!("{machine},memory-backend={MEMORY_ID}")
        }
        Memory::Template(path) | Memory::Snapshot(path) | Memory::SnapshotCopy(path) | Memory::Saved(path) => {
            let shared = if matches!(guest.memory, Memory::Snapshot(_) | Memory::Saved(_)) { "off" } else { "on" };
            let size_mib = guest.memory_mib;
            let prefix = format!("memory-backend-file,id={MEMORY_ID},size={size_mib}M,share={shared},mem-path=");
            add("-object", option_with_path(&prefix, path, ""));
            format!("{machine},memory-backend={MEMORY_ID}")
        }
    };
    match guest.memory {
        Memory::Anonymous => {}
        Memory::Template(_) => {
            add("-chardev", "socket,id=monitor,fd=0".into());
            add("-qmp", "chardev:monitor".into());
        }
        Memory::Snapshot(_) | Memory::SnapshotCopy(_) | Memory::Saved(_) => add("-incoming", "defer".into()),
    }
    add("-M", machine_type.into());
    add("-accel", guest.acceleration.accel_argument(guest.translation_cache_mib).into());
    add("-cpu", guest.platform.cpu_argument(guest.acceleration, guest.cpu_features).into());
    add("-smp", guest.cpus.to_string().into());
    add("-m", guest.memory_mib.to_string().into());
    // Append mode avoids a hole when the file is truncated while QEMU runs.
    add("-chardev", option_with_path("file,id=console,append=on,path=", &path_for_qemu(&guest.console_path), ""));
    add("-serial", "chardev:console".into());
    add("-kernel", guest.kernel.clone().into());
    if let Some(initramfs) = &guest.initramfs {
        add("-initrd", initramfs.clone().into());
    }
    add("-append", format!("console={} {}", guest.platform.console(), guest.kernel_command_line).into());
    devices::add_drives(guest, &path_for_qemu, &mut add);
    if guest.event_log_path.is_some() {
        add("-chardev", "stdio,id=events,signal=off".into());
        add("-qmp", "chardev:events".into());
    }
    if guest.has_node_devices {
        devices::add_node_devices(guest, &mut add);
    }
    // The host shuts such a guest down with Ctrl-Alt-Del, and only a PC has a built-in keyboard.
    if guest.can_reboot && guest.platform != Platform::Q35 {
        add("-device", "virtio-keyboard-pci".into());
    }
    if guest.has_balloon {
        add("-device", "virtio-balloon-pci,deflate-on-oom=on,free-page-reporting=on".into());
    }
    if let Some(descriptors) = &guest.descriptors {
        let first_client = if guest.memory.is_restored() { FirstClient::AtStartup } else { FirstClient::AfterBoot };
        arguments.extend(monitor_arguments(descriptors.monitor, first_client));
    }
    if !guest.can_reboot {
        arguments.push("-no-reboot".into());
    }
    arguments.extend(COMMON_ARGUMENTS.map(OsString::from));
    arguments
}

/// The time at which the first client connects to a monitor.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FirstClient {
    /// While QEMU starts. QEMU must accept this client before it moves the monitor to its I/O thread. If it accepts
    /// during the move, two threads read the connection and corrupt the commands.
    AtStartup,
    /// When the guest runs, or never.
    AfterBoot,
}

/// Arguments that serve the monitor on an inherited listening socket.
pub(crate) fn monitor_arguments(listener: RawFd, first_client: FirstClient) -> [OsString; 4] {
    let wait = match first_client {
        FirstClient::AtStartup => "on",
        FirstClient::AfterBoot => "off",
    };
    let socket = format!("socket,id=monitor,fd={listener},server=on,wait={wait}");
    ["-chardev", &socket, "-qmp", "chardev:monitor"].map(OsString::from)
}

/// The lines of QEMU's log that can explain a failure.
pub(crate) fn diagnostic_lines(log: &str) -> impl DoubleEndedIterator<Item = &str> {
    log.trim().lines().filter(|line| !line.contains("info: QEMU waiting for connection"))
}

/// The running QEMU processes of this name.
pub(crate) fn find_processes(name: &str) -> io::Result<Vec<Process>> {
    find_by_argument(&name_argument(name))?.into_iter().filter_map(|id| Process::open(id).transpose()).collect()
}

/// Resolves a program name through `PATH` and symbolic links.
pub(crate) fn resolve_program(name: &Path) -> PathBuf {
    let is_bare_name = name.components().count() == 1;
    let found = if is_bare_name { which::which(name).ok() } else { Some(name.to_owned()) };
    found.and_then(|path| path.canonicalize().ok()).unwrap_or_else(|| name.to_owned())
}

/// Builds an option that contains a path. Commas in the path are doubled, which is how QEMU escapes them.
fn option_with_path(prefix: &str, path: &Path, suffix: &str) -> OsString {
    let mut text = prefix.as_bytes().to_vec();
    for byte in path.as_os_str().as_bytes() {
        text.push(*byte);
        if *byte == b',' {
            text.push(*byte);
        }
    }
    text.extend(suffix.bytes());
    OsString::from_vec(text)
}

/// Builds the QEMU command for a guest.
pub(crate) fn command(guest: &VmConfig, options: &HostOptions) -> Command {
    let mut command = base_command(options);
    command.args(arguments(guest));
    command
}

/// Builds a QEMU command with no arguments and a cleared environment.
pub(crate) fn base_command(options: &HostOptions) -> Command {
    let program = resolve_program(&options.qemu);
    let mut command = Command::new(&program);
    // A sandboxed process has no /proc, so a relocated QEMU finds its firmware through its first argument.
    command
        .arg0(if program.starts_with("/usr/bin") { &options.qemu } else { &program })
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_else(|| OsStr::new("/usr/bin:/bin").to_owned()))
        .current_dir("/")
        .stdin(Stdio::null());
    command
}

/// The file size limit of a process that writes a log.
pub(crate) fn log_limit(options: &HostOptions) -> DetachedOptions {
    DetachedOptions { max_file_bytes: options.max_log_bytes.saturating_mul(LOG_GROWTH_FACTOR) }
}

//! Converts a [`Launch`] (a service's command, environment and sandbox settings) to the properties of a transient
//! systemd unit.

use crate::workload::descriptors::{self, KeyFiles, is_descriptor};
use crate::workload::{DEFAULT_OPEN_FILES_LIMIT, Launch, Network, StartOptions, scratch};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;
use zbus::{Fd, Variant};

/// The first systemd version that supports all the properties used here.
pub(super) const MIN_VERSION: u32 = 250;

/// Directories that are private or hidden in a unit. Paths below them need bind mounts.
const HIDDEN_DIRECTORIES: [&str; 5] = ["/tmp", "/var/tmp", "/home", "/root", "/run/user"];

/// The flag that makes a bind mount include its submounts.
const MS_REC: u64 = 0x4000;

/// Whether systemd can limit the memory of a unit as a whole.
pub(super) fn has_memory_controller() -> bool {
    std::fs::read_to_string("/sys/fs/cgroup/cgroup.controllers")
        .is_ok_and(|controllers| controllers.split_whitespace().any(|controller| controller == "memory"))
}

/// Returns the unit's properties. They are world-readable, so they contain no secrets.
///
/// `PrivatePIDs` is not set. It would make the service PID 1, which ignores signals that it has no handler for, and
/// most services do not expect that.
pub(super) fn properties(
    launch: &Launch,
    unit: &str,
    secrets_dir: &Path,
    stop_timeout: Duration,
    has_memory_controller: bool,
) -> Vec<(&'static str, Variant<'static>)> {
    let path_string = |path: &Path| path.display().to_string();
    let (mut hidden_read_only, read_only) = partition_hidden(&launch.read_only);
    let (hidden_executable, _) = partition_hidden(std::slice::from_ref(&launch.executable));
    hidden_read_only.extend(hidden_executable);
    let (hidden_read_write, read_write) = partition_hidden(&launch.read_write);
    // Each entry is the source, the destination, whether a missing source is ignored, and the mount flags.
    let bind_mounts = |paths: Vec<PathBuf>| -> Vec<(String, String, bool, u64)> {
        paths.iter().map(|path| (path_string(path), path_string(path), false, MS_REC)).collect()
    };
    let path_strings = |paths: &[PathBuf]| -> Vec<String> { paths.iter().map(|path| path_string(path)).collect() };

    let command = if launch.credentials.keys().any(|name| is_descriptor(name)) {
        descriptors::command_line(launch)
    } else {
        std::iter::once(path_string(&launch.executable)).chain(launch.arguments.iter().cloned()).collect()
    };
    let program = command[0].clone();
    let credentials = PathBuf::from("/run/credentials").join(unit);
    let environment: Vec<String> =
        launch.variables(&credentials).iter().map(|(name, value)| format!("{name}={value}")).collect();
    let credential_files: Vec<(String, String)> = launch
        .credentials
        .keys()
        .filter(|name| !is_descriptor(name))
        .map(|name| (name.clone(), path_string(&secrets_dir.join(name))))
        .collect();
    let devices: Vec<(String, String)> =
        launch.devices.iter().map(|path| (path_string(path), "rw".to_owned())).collect();
    let microseconds = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let limits = &launch.limits;

    let mut properties = vec![
        ("Description", Variant::from(format!("Idunn {} {}", launch.target, launch.instance))),
        ("Type", "exec".into()),
        // Pass the arguments literally, without expanding `$NAME`.
        ("ExecStartEx", vec![(program, command, vec!["no-env-expand".to_owned()])].into()),
        ("Environment", environment.into()),
        ("WorkingDirectory", path_string(&launch.working_directory).into()),
        ("LoadCredential", credential_files.into()),
        // Stopping.
        ("Restart", "no".into()),
        ("KillMode", "mixed".into()),
        ("TimeoutStopUSec", microseconds(stop_timeout).into()),
        // User and privileges.
        ("DynamicUser", launch.user.is_none().into()),
        ("SupplementaryGroups", Vec::<String>::new().into()),
        ("CapabilityBoundingSet", 0u64.into()),
        ("AmbientCapabilities", 0u64.into()),
        ("NoNewPrivileges", true.into()),
        ("RestrictSUIDSGID", true.into()),
        ("LockPersonality", true.into()),
        ("UMask", 0o007u32.into()),
        // File system and network isolation.
        ("ProtectSystem", "strict".into()),
        ("ProtectHome", "tmpfs".into()),
        ("ProtectProc", "invisible".into()),
        ("ProcSubset", "all".into()),
        ("ProtectControlGroups", true.into()),
        ("ProtectKernelModules", true.into()),
        ("ProtectKernelTunables", true.into()),
        ("ProtectKernelLogs", true.into()),
        ("PrivateMounts", true.into()),
        ("PrivateTmp", true.into()),
        ("PrivateIPC", true.into()),
        ("ReadOnlyPaths", path_strings(&read_only).into()),
        ("ReadWritePaths", path_strings(&read_write).into()),
        ("PrivateNetwork", (launch.network == Network::None).into()),
        // Resource limits.
        ("MemoryMax", limits.memory_bytes.into()),
        ("CPUQuotaPerSecUSec", (u64::from(limits.cpu_percent) * 10_000).into()),
        ("TasksMax", u64::from(limits.tasks).into()),
        ("LimitCORE", 0u64.into()),
    ];
    // An empty list in either property would remove the mounts of both.
    for (name, paths) in [("BindReadOnlyPaths", hidden_read_only), ("BindPaths", hidden_read_write)] {
        if !paths.is_empty() {
            properties.push((name, bind_mounts(paths).into()));
        }
    }
    if !has_memory_controller {
        properties.push(("LimitDATA", limits.data_bytes().into()));
    }
    properties.extend(launch.user.clone().map(|user| ("User", user.into())));
    properties.extend(launch.group.clone().map(|group| ("Group", group.into())));
    if devices.is_empty() {
        properties.push(("PrivateDevices", true.into()));
    } else {
        properties.extend([("DevicePolicy", "closed".into()), ("DeviceAllow", devices.into())]);
    }
    properties
}

/// The properties for [`StartOptions`]. systemd appends to a list property that is given twice.
pub(super) fn optional_properties(options: &StartOptions) -> Vec<(&'static str, Variant<'static>)> {
    const SYSTEMD_HARD_LIMIT: u64 = 524_288;
    let mut properties = vec![
        ("LimitNOFILE", options.open_files.unwrap_or(SYSTEMD_HARD_LIMIT).into()),
        ("LimitNOFILESoft", options.open_files.unwrap_or(DEFAULT_OPEN_FILES_LIMIT).into()),
    ];
    // `ReadOnlyPaths` creates no mount under `ProtectSystem=strict`. Hidden paths are bind mounts already.
    let (_, visible_paths) = partition_hidden(options.remountable.as_slice());
    for path in visible_paths {
        let path = path.display().to_string();
        properties.push(("BindReadOnlyPaths", vec![(path.clone(), path, false, MS_REC)].into()));
    }
    properties
}

/// The properties that pass the open signing keys to the unit.
pub(super) fn key_properties(keys: KeyFiles) -> [(&'static str, Variant<'static>); 3] {
    [
        ("StandardInputFileDescriptor", Variant::Fd(Fd::from(OwnedFd::from(keys.stdin)))),
        ("StandardErrorFileDescriptor", Variant::Fd(Fd::from(OwnedFd::from(keys.stderr)))),
        ("StandardOutput", "journal".into()),
    ]
}

/// The mounts of scratch directories. systemd resolves the source of a bind mount on the host, where no tmpfs covers it.
pub(super) fn scratch_properties(directories: &[PathBuf]) -> Vec<(&'static str, Variant<'static>)> {
    let mut properties = Vec::new();
    for (index, directory) in directories.iter().enumerate() {
        let path = directory.display().to_string();
        let original = scratch::original(index).display().to_string();
        properties.push(("BindReadOnlyPaths", Variant::from(vec![(path.clone(), original, false, MS_REC)])));
        properties.push(("TemporaryFileSystem", Variant::from(vec![(path, scratch::MOUNT_OPTIONS.to_owned())])));
    }
    properties
}

/// Splits paths into those below one of the [`HIDDEN_DIRECTORIES`] and the rest.
fn partition_hidden(paths: &[PathBuf]) -> (Vec<PathBuf>, Vec<PathBuf>) {
    paths.iter().cloned().partition(|path| HIDDEN_DIRECTORIES.iter().any(|hidden| path.starts_with(hidden)))
}

#[cfg(test)]
mod tests;

//! Test fixtures: a state directory per test, a shared cache and the test agent, a small program that runs as PID 1 of
//! each VM.

use compute_api::{MachineId, MachineState, NodeProvider, NodeRequest, Secret};
use microvm::{Acceleration, AccelerationChoice, HostOptions, HostProvider, Size};
use node_api::BootConfig;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::eventually;

pub(crate) const JOIN_TOKEN: &str = "a-token-that-must-stay-secret";

/// The machine size of a [`request`].
pub(crate) const MACHINE_SIZE: Size = Size { cpus: 1, memory_mib: 192 };

/// Returns the cache directory, which persists between test runs.
pub(crate) fn cache_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("microvm-cache")
}

/// Returns the test agent. The first process that needs it compiles it, and the others wait for that.
pub(crate) fn agent_binary() -> PathBuf {
    let target_tmp_dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let mut hasher = DefaultHasher::new();
    include_str!("agent.rs").hash(&mut hasher);
    let destination = target_tmp_dir.join(format!("microvm-test-agent-{:016x}", hasher.finish()));
    let lock = File::create(target_tmp_dir.join("microvm-test-agent.lock")).unwrap();
    lock.lock().unwrap();
    if destination.exists() {
        return destination;
    }
    // The compiler's own temporary files are named after the crate, so it gets a directory.
    let dir = tempfile::tempdir_in(target_tmp_dir).unwrap();
    let output = dir.path().join("agent");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/agent.rs");
    let status = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
        .args(["--edition=2024", "-O", "-Cpanic=abort", "-Cstrip=symbols", "-Ctarget-feature=+crt-static"])
        .arg("--target=x86_64-unknown-linux-gnu")
        .arg("-o")
        .args([&output, &source])
        .env_remove("RUSTFLAGS")
        .status()
        .unwrap();
    assert!(status.success(), "the test agent does not compile");
    fs::rename(&output, &destination).unwrap();
    destination
}

pub(crate) fn options(state_dir: &Path) -> HostOptions {
    HostOptions::new(state_dir, cache_dir(), agent_binary())
}

/// Options that force emulation, so that machines start from a snapshot.
pub(crate) fn emulated_options(state_dir: &Path) -> HostOptions {
    HostOptions { acceleration: AccelerationChoice::Fixed(Acceleration::Tcg), ..options(state_dir) }
}

pub(crate) fn id(name: &str) -> MachineId {
    MachineId(name.to_owned())
}

/// Builds a request. `scenario` tells the guest what to do after booting: report `ready`, load more `modules` first,
/// report a `fatal` error, or cause a kernel `panic`.
pub(crate) fn request(id: &MachineId, scenario: &str) -> NodeRequest {
    let config = BootConfig {
        server: "https://10.0.2.2:6443".to_owned(),
        cluster: "root".to_owned(),
        node_name: "node-1".to_owned(),
        certificate_authority: String::new(),
        pod_cidr: "10.244.0.0/24".to_owned(),
        cluster_cidr: "10.244.0.0/16".to_owned(),
        service_cidr: "10.96.0.0/12".to_owned(),
        cluster_dns: "10.96.0.10".to_owned(),
        cluster_domain: "cluster.local".to_owned(),
        labels: BTreeMap::from([("test".to_owned(), scenario.to_owned())]),
        insecure_registries: Vec::new(),
        registry_mirrors: BTreeMap::new(),
        blocks_outbound: false,
    };
    NodeRequest {
        id: id.clone(),
        cluster: "root".to_owned(),
        node_name: "node-1".to_owned(),
        cpus: MACHINE_SIZE.cpus,
        memory_mib: MACHINE_SIZE.memory_mib,
        boot_config: serde_json::to_string(&config).unwrap(),
        join_secret: Secret::new(format!(r#"{{"token":"{JOIN_TOKEN}"}}"#)),
    }
}

/// Returns the PIDs of the QEMU processes whose arguments mention `state_dir`.
pub(crate) fn vmm_pids(state_dir: &Path) -> Vec<u32> {
    // Commas are doubled in QEMU's arguments.
    let needle = state_dir.to_str().unwrap().replace(',', ",,");
    let needle = needle.as_bytes();
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let command_line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if command_line.starts_with(b"qemu") && command_line.windows(needle.len()).any(|window| window == needle) {
            pids.push(pid);
        }
    }
    pids
}

/// IDs of all processes whose output goes to a file below a directory, such as the QEMU that acts as a cluster's
/// switch.
pub(crate) fn pids_logging_to(dir: &Path) -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let matching =
        entries.filter(|entry| fs::read_link(entry.path().join("fd/1")).is_ok_and(|file| file.starts_with(dir)));
    matching.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// A test's state directory. Dropping it kills the processes that still use it.
pub(crate) struct StateDir {
    dir: tempfile::TempDir,
}

impl StateDir {
    pub(crate) fn new() -> Self {
        Self { dir: test_support::tempdir() }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for StateDir {
    fn drop(&mut self) {
        for pid in [pids_logging_to(self.path()), vmm_pids(self.path())].concat() {
            kill(pid);
        }
    }
}

/// Sends SIGKILL to a process.
pub(crate) fn kill(pid: u32) {
    let status = Command::new("sh").args(["-c", &format!("kill -9 {pid}")]).status();
    assert!(status.is_ok(), "there is no shell");
}

pub(crate) async fn wait_until_running(provider: &HostProvider, id: &MachineId) {
    let state = eventually("the machine to run or to be lost", || async {
        match provider.observe(id).await {
            settled @ (MachineState::Running | MachineState::Lost { .. }) => Ok(settled),
            other => Err(other),
        }
    })
    .await;
    let console = provider.console(id).and_then(|path| fs::read_to_string(path).ok());
    assert_eq!(state, MachineState::Running, "console: {console:?}");
}

/// Waits until the provider reports that the VM has failed permanently, and returns the reason.
pub(crate) async fn wait_until_lost(provider: &HostProvider, id: &MachineId) -> String {
    eventually("the machine to be lost", || async {
        match provider.observe(id).await {
            MachineState::Lost { reason } => Ok(reason),
            other => Err(other),
        }
    })
    .await
}

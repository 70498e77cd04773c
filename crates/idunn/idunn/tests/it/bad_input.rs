//! Bad input and host failures produce a clear error or wait reason, and do not affect the running service.
//!
//! The tests use `ledger`, a sample HTTP service that stores entries, and break one thing at a time: its recipe (build
//! instructions), its binding (the operator's configuration), its trust anchor (public key), a brake (a file that
//! pauses deployments), the disk or nginx.

use crate::nginx;
use crate::test_env::{TestEnv, combined_output, send_signal};
use idunn_runtime::{Name, Role, SigningKey, TrustAnchor, unix_millis};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use test_support::eventually_blocking;

/// A host with a deployed service, and a snapshot of the state that must not change.
struct RunningService {
    env: TestEnv,
    deployment: serde_json::Value,
    /// The instance ID and PID of each running process.
    processes: Vec<(idunn_runtime::Digest, u32)>,
}

impl RunningService {
    fn deploy(env: TestEnv) -> Self {
        env.run_ok(&["up", "ledger"]);
        let deployment = env.settled_deployment("ledger");
        Self { deployment, processes: env.processes(), env }
    }

    /// Asserts that the same process still serves and accepts writes.
    fn assert_unchanged(&self, scenario: &str) {
        let env = &self.env;
        assert_eq!(env.settled_deployment("ledger"), self.deployment, "after {scenario}: {}", env.daemon_log());
        assert_eq!(env.processes(), self.processes, "after {scenario}: {}", env.daemon_log());
        let (status, body) = env.http("POST", "/entries", scenario).unwrap();
        assert_eq!(status, 201, "after {scenario}: {body}");
    }

    /// Asserts that a deployment fails with the expected message.
    fn assert_up_fails(&self, label: &str, expected: &str) {
        let output = self.env.run_idunn(&["up", "ledger"]);
        let text = combined_output(&output);
        assert!(
            output.status.code() == Some(1) && text.contains(expected),
            "{label}: {text}\n{}",
            self.env.daemon_log()
        );
        self.assert_unchanged(label);
    }

    /// Asserts that a deployment waits with the expected reason, then cancels it.
    fn assert_up_waits(&self, label: &str, expected: &str) {
        let id = self.env.run_ok(&["up", "ledger", "--no-wait"]);
        eventually_blocking(label, || {
            let output = self.env.run_ok(&["status", "ledger"]);
            if output.contains(expected) { Ok(()) } else { Err(format!("{output}\n{}", self.env.daemon_log())) }
        });
        self.env.run_ok(&["cancel", id.trim()]);
        self.assert_unchanged(label);
    }
}

/// Edits a file for the duration of `action`.
fn with_edited_file(path: &Path, from: &str, to: &str, action: impl FnOnce()) {
    let text = fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{} has no {from:?}", path.display());
    fs::write(path, text.replace(from, to)).unwrap();
    action();
    fs::write(path, text).unwrap();
}

#[test]
fn malformed_files_and_wrong_keys_leave_the_service_unchanged() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    let service = RunningService::deploy(env);
    let env = &service.env;
    with_edited_file(&env.path("origin/ledger.toml"), "transport", "tranport", || {
        env.commit();
        service.assert_up_fails(
            "a malformed recipe",
            "ledger.toml:18:1: service.tranport: unknown field (did you mean `transport`?)",
        );
    });
    env.commit_ledger("2");
    with_edited_file(&env.binding_path("ledger"), "driver = \"l4\"", "driver = \"l5\"", || {
        service.assert_up_fails("a malformed binding", "route.driver: unknown value; expected one of");
    });

    // Replace the trust anchor with one for another key.
    let (anchor, backup) = (env.path("srv/ledger/anchor.cc"), env.path("kept"));
    fs::rename(&anchor, &backup).unwrap();
    let key = SigningKey::create(&env.path("other-key"), Role::Service).unwrap();
    let name: Name = "ledger".parse().unwrap();
    let foreign_anchor = TrustAnchor::for_service(name.clone(), name, key.public_key(), unix_millis());
    let file = cultcache::File::new(&anchor, cultcache::Options::default());
    let snapshot = file.read().unwrap();
    let mut change = snapshot.change();
    change.put(&foreign_anchor.id, &foreign_anchor).unwrap();
    file.commit(change).unwrap();
    service.assert_up_fails("a foreign key", "is for another key");
    fs::rename(&backup, &anchor).unwrap();

    // Corrupt the store while the daemon is running.
    let state_store = env.path("var/lib/idunn/control.cc");
    let before = fs::read(&state_store).unwrap();
    fs::write(&state_store, "no records").unwrap();
    for arguments in [&["status"][..], &["up", "ledger"]] {
        let output = env.run_idunn(arguments);
        assert!(
            output.status.code() == Some(1) && combined_output(&output).contains("cannot be parsed"),
            "{}",
            combined_output(&output)
        );
    }
    assert_eq!((env.http_status("POST", "/entries", "meanwhile"), env.processes()), (201, service.processes.clone()));
    fs::write(&state_store, before).unwrap();
    service.assert_unchanged("damaged records");
}

#[test]
fn rejects_bindings_that_other_users_can_write() {
    let env = TestEnv::with_ledger();
    let (binding, directory) = (env.binding_path("ledger"), env.path("etc/idunn/bindings"));
    let assert_rejected = |expected: &str| {
        for arguments in [&["up", "ledger", "--no-wait"][..], &["validate"], &["doctor"]] {
            let output = env.run_idunn(arguments);
            let text = combined_output(&output);
            assert!(output.status.code() == Some(1) && text.contains(expected), "{arguments:?}, {expected}: {text}");
        }
    };
    for (path, mode) in [(&binding, 0o644), (&directory, 0o755)] {
        fs::set_permissions(path, Permissions::from_mode(mode | 0o022)).unwrap();
        assert_rejected(&format!("others may write {0}: `chmod go-w {0}`", path.display()));
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(path, Some(65_000), None).unwrap();
            assert_rejected(&format!("{0} belongs to 65000: `chown root {0}`", path.display()));
            chown(path, Some(0), None).unwrap();
        }
    }
    env.run_ok(&["up", "ledger", "--no-wait"]);
}

/// A label, the expected message, and a function that damages a file.
type Damage = (&'static str, &'static str, fn(&Path));

#[test]
fn invalid_brake_files_pause_deployments() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    let service = RunningService::deploy(env);
    service.env.commit_ledger("2");
    let brake_file = service.env.path("brakes/ledger-deployment.cc");
    let cases: [Damage; 3] = [
        ("a symlinked brake file", "is not a file", |brake_file| symlink("/dev/null", brake_file).unwrap()),
        ("a malformed brake file", "cannot be parsed", |brake_file| fs::write(brake_file, "stop!").unwrap()),
        ("a brake file of another user", "belongs to", |brake_file| {
            fs::write(brake_file, "").unwrap();
            chown(brake_file, Some(65_000), None).unwrap();
        }),
    ];
    let is_root = rustix::process::geteuid().is_root();
    // Only root can run the last case, which changes a file's owner.
    for (label, expected, damage) in cases.into_iter().take(if is_root { 3 } else { 2 }) {
        damage(&brake_file);
        service.assert_up_waits(label, expected);
        fs::remove_file(&brake_file).unwrap();
    }
}

/// A small tmpfs for Idunn's state directory.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(crate) fn for_state_dir(env: &TestEnv) -> Option<Self> {
        Self::mount_at(&env.path("var/lib/idunn"), 0o711)
    }

    /// Mounts a tmpfs at `path`, keeping the directory's group.
    pub(crate) fn mount_at(path: &Path, mode: u32) -> Option<Self> {
        fs::create_dir_all(path).unwrap();
        let group = fs::metadata(path).unwrap().gid();
        let options = std::ffi::CString::new(format!("size=256m,mode={mode:o},gid={group}")).unwrap();
        let mounted = mount("idunn-test", path, "tmpfs", MountFlags::empty(), options.as_c_str());
        mounted.is_ok().then_some(Self(path.to_owned()))
    }

    /// Fills the disk and returns the resulting error message.
    pub(crate) fn fill(&self) -> String {
        let mut file = fs::File::create(self.0.join("ballast")).unwrap();
        std::io::copy(&mut std::io::repeat(1), &mut file).unwrap_err().to_string()
    }

    pub(crate) fn free_space(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }

    /// Makes new opens read-only. Files that are already open stay writable.
    fn set_read_only(&self) {
        mount_bind(&self.0, &self.0).unwrap();
        mount_remount(&self.0, MountFlags::BIND | MountFlags::RDONLY, c"").unwrap();
    }

    fn set_writable(&self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Also remove any mounts stacked on top.
        while unmount(&self.0, UnmountFlags::DETACH).is_ok() {}
    }
}

#[test]
fn deployment_fails_without_affecting_the_service_if_nginx_is_down() {
    let mut nginx = nginx::TestNginx::http();
    let service = RunningService::deploy(TestEnv::behind_nginx(&nginx));
    service.env.commit_ledger("2");
    nginx.kill();
    let failed = service.env.run_idunn(&["up", "ledger"]);
    let output = combined_output(&failed);
    assert!(failed.status.code() == Some(1) && output.contains("cannot use nginx: it is not running"), "{output}");
    nginx.start();
    eventually_blocking("the route", || service.env.http("GET", "/entries", "").map(drop));
    service.assert_unchanged("a killed nginx");
}

#[test]
fn secrets_appear_in_no_output_record_or_command_line() {
    const SECRET: &str = "a-word-that-only-the-service-may-read";
    let env = TestEnv::with_ledger();
    fs::write(env.path("token"), SECRET).unwrap();
    let recipe = fs::read_to_string(env.path("origin/ledger.toml")).unwrap();
    let requested = "route_required = true\nrequired_environment = [\"API_TOKEN\"]";
    fs::write(env.path("origin/ledger.toml"), recipe.replace("route_required = true", requested)).unwrap();
    env.commit();
    let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
    let granted = format!("secret_files = {{ API_TOKEN = {:?}, ", env.path("token"));
    fs::write(env.binding_path("ledger"), binding.replace("secret_files = { ", &granted)).unwrap();
    env.start_daemon_with(&[("IDUNN_LOG", "trace".to_owned())]);
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let service_pid = env.processes()[0].1;
    let environment = fs::read_to_string(format!("/proc/{service_pid}/environ")).unwrap();
    assert!(environment.contains("API_TOKEN=/run/credentials/API_TOKEN"), "the variable should hold the secret's path");
    env.commit_broken();
    let mut output = combined_output(&env.run_idunn(&["up", "ledger"]));
    // The operator pastes the secret where its path belongs.
    let file = format!("{:?}", env.path("token"));
    with_edited_file(&env.binding_path("ledger"), &file, &format!("{SECRET:?}"), || {
        let problem = combined_output(&env.run_idunn(&["up", "ledger"]));
        assert!(problem.contains("secret_files.API_TOKEN: expected"), "{problem}");
        output += &problem;
    });
    for arguments in [
        &["status"][..],
        &["status", "ledger"],
        &["status", "--output", "json"],
        &["logs", "ledger"],
        &["incidents", "--all"],
        &["doctor"],
    ] {
        output += &combined_output(&env.run_idunn(arguments));
    }
    assert!(!output.contains(SECRET), "{output}");
    assert!(!env.daemon_log().contains(SECRET), "{}", env.daemon_log());
    for path in files_below(&env.path("var")).into_iter().chain(files_below(&env.path("run"))) {
        assert!(!file_contains(&path, SECRET), "{} should not contain the secret", path.display());
    }
    for process in fs::read_dir("/proc").unwrap().flatten().filter(|entry| entry.path().join("environ").exists()) {
        for file in ["environ", "cmdline"] {
            assert!(
                !file_contains(&process.path().join(file), SECRET),
                "{:?} should not contain the secret",
                process.path().join(file)
            );
        }
    }
}

fn file_contains(path: &Path, text: &str) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
}

/// Every plain file below a directory.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let paths = entries.flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files_below(&entry.path()),
        Ok(kind) if kind.is_file() => vec![entry.path()],
        _ => Vec::new(),
    });
    paths.collect()
}

mod long {
    use super::*;

    #[test]
    fn a_full_or_read_only_disk_loses_no_data() {
        let env = TestEnv::with_ledger();
        let Some(disk) = SmallDisk::for_state_dir(&env) else {
            test_support::skip!("mounting a file system needs root");
        };
        env.start_daemon();
        let service = RunningService::deploy(env);
        let env = &service.env;
        env.commit_ledger("2");
        service.assert_up_fails("a full disk", &disk.fill());
        disk.set_read_only();
        service.assert_up_fails("a read-only directory", "Read-only file system");

        // The daemon delays a restart until it can record it.
        let (old, pid) = service.processes[0];
        send_signal(pid, Signal::KILL);
        eventually_blocking("the error in the log", || {
            let output = env.daemon_log();
            if output.contains("Read-only file system") { Ok(()) } else { Err(output) }
        });
        disk.set_writable();
        disk.free_space();
        eventually_blocking("another process", || match env.processes()[..] {
            [(instance, _)] if instance != old => Ok(()),
            _ => Err(format!("{:#}\n{}", env.target_status("ledger"), env.daemon_log())),
        });
        env.wait_idle("ledger");
        assert_eq!(env.http("GET", "/entries/1", "").unwrap(), (200, "a full disk\n".to_owned()));
        env.kill_daemon();
        drop(disk);
    }
}

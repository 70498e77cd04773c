//! Whatever is wrong around Idunn ends in a clear error or a wait that says for what, and nothing moves.

use crate::nginx;
use crate::stage::Stage;
use idunn_runtime::{Name, Role, SigningKey, TrustAnchor, unix_millis};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, mount_remount, unmount};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Output;
use test_support::eventually_blocking;

pub(crate) fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// A host whose service is admitted, and what must not change.
struct Calm {
    stage: Stage,
    before: (serde_json::Value, Vec<(idunn_runtime::Digest, u32)>),
}

impl Calm {
    fn of(stage: Stage) -> Self {
        stage.must(&["up", "ledger"]);
        let before = (stage.settled("ledger")["state"]["admitted"].take(), stage.processes());
        Self { stage, before }
    }

    /// The same process serves and writes.
    fn unmoved(&self, after: &str) {
        let now = (self.stage.settled("ledger")["state"]["admitted"].take(), self.stage.processes());
        assert_eq!(now, self.before, "after {after}: {}", self.stage.log());
        let answer = self.stage.http("POST", "/entries", after).unwrap();
        assert_eq!(answer.0, 201, "after {after}: {answer:?}");
    }

    /// A deployment that must fail, and say why.
    fn refuses(&self, what: &str, expected: &str) {
        let output = self.stage.idunn(&["up", "ledger"]);
        let said = said(&output);
        assert!(output.status.code() == Some(1) && said.contains(expected), "{what}: {said}\n{}", self.stage.log());
        self.unmoved(what);
    }

    /// A deployment that must wait, and say for what, until it is called off.
    fn waits(&self, what: &str, expected: &str) {
        let id = self.stage.must(&["up", "ledger", "--no-wait"]);
        eventually_blocking(what, || {
            let told = self.stage.must(&["status", "ledger"]);
            if told.contains(expected) { Ok(()) } else { Err(format!("{told}\n{}", self.stage.log())) }
        });
        self.stage.must(&["cancel", id.trim()]);
        self.unmoved(what);
    }
}

/// Changes a file as long as `then` runs.
fn with_file(path: &Path, from: &str, to: &str, then: impl FnOnce()) {
    let text = fs::read_to_string(path).unwrap();
    assert!(text.contains(from), "{} has no {from:?}", path.display());
    fs::write(path, text.replace(from, to)).unwrap();
    then();
    fs::write(path, text).unwrap();
}

#[test]
fn malformed_files_and_foreign_keys_are_refused_and_nothing_moves() {
    let stage = Stage::with_ledger();
    stage.serve();
    let calm = Calm::of(stage);
    let stage = &calm.stage;
    with_file(&stage.path("origin/ledger.toml"), "transport", "tranport", || {
        stage.commit();
        calm.refuses(
            "a malformed recipe",
            "ledger.toml:18:1: service.tranport: unknown field (did you mean `transport`?)",
        );
    });
    stage.commit_ledger("2");
    with_file(&stage.binding("ledger"), "driver = \"l4\"", "driver = \"l5\"", || {
        calm.refuses("a malformed binding", "route.driver: unknown value; expected one of");
    });

    // The service signs with a key that Idunn no longer knows it by.
    let (anchor, kept) = (stage.path("srv/ledger/anchor.cc"), stage.path("kept"));
    fs::rename(&anchor, &kept).unwrap();
    let key = SigningKey::create(&stage.path("other-key"), Role::Service).unwrap();
    let name: Name = "ledger".parse().unwrap();
    let other = TrustAnchor::for_presence(name.clone(), name, key.public_key(), unix_millis());
    let file = cultcache::File::new(&anchor, cultcache::Options::default());
    let nothing = file.read().unwrap();
    let mut change = nothing.change();
    change.put(&other.id, &other).unwrap();
    file.commit(change).unwrap();
    calm.refuses("a foreign key", "vouches for another key");
    fs::rename(&kept, &anchor).unwrap();

    // A record file that is damaged while the daemon runs, and when the next one starts.
    let control = stage.path("var/lib/idunn/control.cc");
    let before = fs::read(&control).unwrap();
    fs::write(&control, "no records").unwrap();
    for arguments in [&["status"][..], &["up", "ledger"]] {
        let output = stage.idunn(arguments);
        assert!(output.status.code() == Some(1) && said(&output).contains("cannot be understood"), "{}", said(&output));
    }
    assert_eq!(
        (stage.http("POST", "/entries", "meanwhile").unwrap().0, stage.processes()),
        (201, calm.before.1.clone())
    );
    fs::write(&control, before).unwrap();
    calm.unmoved("damaged records");
}

#[test]
fn bindings_that_others_can_write_decide_nothing() {
    let stage = Stage::with_ledger();
    let (binding, directory) = (stage.binding("ledger"), stage.path("etc/idunn/bindings"));
    let refused = |expected: &str| {
        for arguments in [&["up", "ledger", "--no-wait"][..], &["validate"], &["doctor"]] {
            let output = stage.idunn(arguments);
            let told = said(&output);
            assert!(output.status.code() == Some(1) && told.contains(expected), "{arguments:?}, {expected}: {told}");
        }
    };
    for (path, mode) in [(&binding, 0o644), (&directory, 0o755)] {
        fs::set_permissions(path, Permissions::from_mode(mode | 0o022)).unwrap();
        refused(&format!("others may write {0}: `chmod go-w {0}`", path.display()));
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(path, Some(65_000), None).unwrap();
            refused(&format!("{0} belongs to 65000: `chown root {0}`", path.display()));
            chown(path, Some(0), None).unwrap();
        }
    }
    stage.must(&["up", "ledger", "--no-wait"]);
}

/// What is done to a file, what is said of it then, and how.
type Damage = (&'static str, &'static str, fn(&Path));

#[test]
fn stops_that_cannot_be_judged_hold_a_deployment_that_says_so() {
    let stage = Stage::with_ledger();
    stage.serve();
    let calm = Calm::of(stage);
    calm.stage.commit_ledger("2");
    let stop = calm.stage.path("stops/ledger-deployment.cc");
    let damages: [Damage; 3] = [
        ("a symlinked authority file", "is no file", |stop| symlink("/dev/null", stop).unwrap()),
        ("a malformed authority file", "cannot be understood", |stop| fs::write(stop, "stop!").unwrap()),
        ("an authority file of somebody else", "belongs to", |stop| {
            fs::write(stop, "").unwrap();
            chown(stop, Some(65_000), None).unwrap();
        }),
    ];
    let root = rustix::process::geteuid().is_root();
    for (what, expected, damage) in damages.into_iter().take(if root { 3 } else { 2 }) {
        damage(&stop);
        calm.waits(what, expected);
        fs::remove_file(&stop).unwrap();
    }
}

/// A small disk under Idunn's records.
pub(crate) struct Disk(PathBuf);

impl Disk {
    pub(crate) fn under(stage: &Stage) -> Option<Self> {
        Self::at(&stage.path("var/lib/idunn"), 0o711)
    }

    /// The same elsewhere, as the directory there belongs to a group.
    pub(crate) fn at(path: &Path, mode: u32) -> Option<Self> {
        fs::create_dir_all(path).unwrap();
        let group = fs::metadata(path).unwrap().gid();
        let options = std::ffi::CString::new(format!("size=256m,mode={mode:o},gid={group}")).unwrap();
        let mounted = mount("idunn-test", path, "tmpfs", MountFlags::empty(), options.as_c_str());
        mounted.is_ok().then_some(Self(path.to_owned()))
    }

    /// Takes every byte that is left, and tells what is said then.
    pub(crate) fn fill(&self) -> String {
        let mut file = fs::File::create(self.0.join("ballast")).unwrap();
        std::io::copy(&mut std::io::repeat(1), &mut file).unwrap_err().to_string()
    }

    pub(crate) fn empty(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }

    /// Whoever comes by its path from now on cannot write. Who has a file open still can, as in life.
    fn set_read_only(&self) {
        mount_bind(&self.0, &self.0).unwrap();
        mount_remount(&self.0, MountFlags::BIND | MountFlags::RDONLY, c"").unwrap();
    }

    fn set_writable(&self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Also what lies above it.
        while unmount(&self.0, UnmountFlags::DETACH).is_ok() {}
    }
}

#[test]
fn a_full_and_a_read_only_disk_delay_and_lose_nothing() {
    let stage = Stage::with_ledger();
    let Some(disk) = Disk::under(&stage) else {
        println!("skipped: mounting a file system needs root");
        return;
    };
    stage.serve();
    let calm = Calm::of(stage);
    let stage = &calm.stage;
    stage.commit_ledger("2");
    calm.refuses("a full disk", &disk.fill());
    disk.set_read_only();
    calm.refuses("a read-only directory", "Read-only file system");

    // Continuity waits for room to write down what it does.
    let (old, pid) = calm.before.1[0];
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::KILL).unwrap();
    eventually_blocking("a clear word", || {
        let told = stage.log();
        if told.contains("Read-only file system") { Ok(()) } else { Err(told) }
    });
    disk.set_writable();
    disk.empty();
    eventually_blocking("another process", || match stage.processes()[..] {
        [(instance, _)] if instance != old => Ok(()),
        _ => Err(format!("{:#}\n{}", stage.state("ledger"), stage.log())),
    });
    stage.settled("ledger");
    assert_eq!(stage.http("GET", "/entries/1", "").unwrap(), (200, "a full disk\n".to_owned()));
    stage.kill_daemon();
    drop(disk);
}

#[test]
fn a_killed_nginx_ends_a_deployment_before_it_takes_anything() {
    let mut nginx = nginx::Host::http();
    let calm = Calm::of(Stage::behind(&nginx));
    calm.stage.commit_ledger("2");
    nginx.kill();
    let failed = calm.stage.idunn(&["up", "ledger"]);
    let told = said(&failed);
    assert!(failed.status.code() == Some(1) && told.contains("cannot use nginx: it does not run"), "{told}");
    nginx.start();
    eventually_blocking("the route", || calm.stage.http("GET", "/entries", "").map(drop));
    calm.unmoved("a killed nginx");
}

#[test]
fn secrets_are_told_to_nobody_but_the_service() {
    const SECRET: &str = "a-word-that-only-the-service-may-read";
    let stage = Stage::with_ledger();
    fs::write(stage.path("token"), SECRET).unwrap();
    let recipe = fs::read_to_string(stage.path("origin/ledger.toml")).unwrap();
    let asked = "route_required = true\nrequired_environment = [\"API_TOKEN\"]";
    fs::write(stage.path("origin/ledger.toml"), recipe.replace("route_required = true", asked)).unwrap();
    stage.commit();
    let binding = fs::read_to_string(stage.binding("ledger")).unwrap();
    let granted = format!("secret_files = {{ API_TOKEN = {:?}, ", stage.path("token"));
    fs::write(stage.binding("ledger"), binding.replace("secret_files = { ", &granted)).unwrap();
    stage.serve_with(&[("IDUNN_LOG", "trace".to_owned())]);
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    let service = stage.processes()[0].1;
    let arguments = fs::read_to_string(format!("/proc/{service}/environ")).unwrap();
    assert!(arguments.contains("API_TOKEN=/run/credentials/API_TOKEN"), "the service is told where it is");
    stage.commit_broken();
    let mut told = said(&stage.idunn(&["up", "ledger"]));
    // Somebody writes the secret itself where its file belongs.
    let file = format!("{:?}", stage.path("token"));
    with_file(&stage.binding("ledger"), &file, &format!("{SECRET:?}"), || {
        let problem = said(&stage.idunn(&["up", "ledger"]));
        assert!(problem.contains("secret_files.API_TOKEN: expected"), "{problem}");
        told += &problem;
    });
    for arguments in [
        &["status"][..],
        &["status", "ledger"],
        &["status", "--output", "json"],
        &["logs", "ledger"],
        &["incidents", "--all"],
        &["doctor"],
    ] {
        told += &said(&stage.idunn(arguments));
    }
    assert!(!told.contains(SECRET), "{told}");
    assert!(!stage.log().contains(SECRET), "{}", stage.log());
    for kept in files(&stage.path("var")).into_iter().chain(files(&stage.path("run"))) {
        assert!(!holds(&kept, SECRET), "{} holds the secret", kept.display());
    }
    for process in fs::read_dir("/proc").unwrap().flatten().filter(|entry| entry.path().join("environ").exists()) {
        for file in ["environ", "cmdline"] {
            assert!(!holds(&process.path().join(file), SECRET), "{:?} shows the secret", process.path().join(file));
        }
    }
}

fn holds(path: &Path, text: &str) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|window| window == text.as_bytes()))
}

/// Every plain file below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let each = entries.flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => files(&entry.path()),
        Ok(kind) if kind.is_file() => vec![entry.path()],
        _ => Vec::new(),
    });
    each.collect()
}

//! Idunn on a Debian that systemd runs, booted in a machine of its own. Only `cargo xtask e2e systemd` plays it.

use anyhow::{Context, Result, ensure};
use e2e::idunn::promotion;
use idunn::workload::Workload;
use idunn::workload::conformance::{self, Harness};
use idunn::workload::systemd::{Options, Units};
use microvm::{Extra, Standalone};
use os_linux::process::{Process, ProcessId, start_ticks};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// What `cargo xtask e2e systemd` made: Debian's root, and the directory of our programs.
const ROOT: &str = "E2E_DEBIAN";
const PROGRAMS: &str = "E2E_PROGRAMS";
/// The user's cache, which has the kernel.
const CACHE: &str = "E2E_CACHE";

/// Set for the program that the booted systemd runs, which is this one.
const INSIDE: &str = "E2E_INSIDE_DEBIAN";
const TEST: &str = "systemd::a_booted_debian_keeps_units_to_their_promises_and_promotes_a_service";

const MEMORY_MIB: u32 = 1024;
/// Longest that the machine may run. An emulated one is ten times slower than this host.
const LIMIT: Duration = Duration::from_secs(1800);

/// The kernel's first root cannot be exchanged, as sandboxes do with theirs; so a second mount of it is laid over it.
const INIT: &str = "#!/bin/sh
mount -t proc proc /proc
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
mount --bind / /mnt
cd /mnt
mount --move . /
export TERM=dumb
exec chroot . /lib/systemd/systemd --system --unit=e2e.service --show-status=no
";

/// Where the example service and this program are in the machine, below the root.
const LEDGER: &str = "usr/local/lib/ledger";
const OWN: &str = "usr/local/lib/e2e";

const LAST_WORDS: &str = "everything inside passed";

#[test]
fn a_booted_debian_keeps_units_to_their_promises_and_promotes_a_service() -> Result<()> {
    if std::env::var_os(INSIDE).is_some() {
        return inside();
    }
    let begin = Instant::now();
    let place = |variable| {
        let path = std::env::var_os(variable).map(PathBuf::from);
        path.with_context(|| format!("{variable} is not set: run `cargo xtask e2e systemd`"))
    };
    let programs = place(PROGRAMS)?;
    let mut extras = vec![text("init", 0o755, INIT), text("etc/systemd/system/e2e.service", 0o644, &service())];
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../idunn/idunn/examples/idunn.service");
    extras.push(text("etc/systemd/system/idunn.service", 0o644, &fs::read_to_string(unit)?));
    for (path, program) in [
        ("usr/local/bin/idunn", programs.join("idunn")),
        ("usr/local/bin/idunn-keeper", programs.join("idunn-keeper")),
        ("usr/local/bin/idunn-provision", programs.join("idunn-provision")),
        (LEDGER, programs.join("examples/ledger")),
        (OWN, std::env::current_exe()?),
    ] {
        extras.push(Extra { path, mode: 0o755, content: stripped(&program, &programs.join("stripped"))? });
    }
    let root = place(ROOT)?;
    let machine = Standalone { root: &root, extras: &extras, cpus: 2, memory_mib: MEMORY_MIB };
    let mut machine = machine.boot(&place(CACHE)?)?;
    println!("{:7.1} s  the machine starts", begin.elapsed().as_secs_f32());

    let id = ProcessId { pid: machine.id(), start_ticks: start_ticks(machine.id())?.context("QEMU ended at once")? };
    let process = Process::open(id)?.context("QEMU ended at once")?;
    let watch = std::thread::spawn(move || {
        if !process.wait_ended(LIMIT)? {
            process.kill()?;
        }
        std::io::Result::Ok(())
    });
    let mut passed = false;
    for line in BufReader::new(machine.stdout.take().context("a machine has a console")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).trim_end().to_owned();
        println!("{:7.1} s  {line}", begin.elapsed().as_secs_f32());
        passed |= line == LAST_WORDS;
    }
    let status = machine.wait()?;
    watch.join().expect("it only waits")?;
    ensure!(passed, "the machine ended ({status}) before everything passed; its last words are above");
    Ok(())
}

/// A program without what only debuggers read, which is most of it. A copy stays in `directory`, as others do that are built.
fn stripped(program: &Path, directory: &Path) -> Result<Vec<u8>> {
    fs::create_dir_all(directory)?;
    let copy = directory.join(program.file_name().context("a program has a name")?);
    let status = Command::new("strip").args(["--strip-debug", "-o"]).args([copy.as_path(), program]).status();
    ensure!(status.context("binutils are not installed")?.success(), "{} cannot be stripped", program.display());
    Ok(fs::read(copy)?)
}

fn text(path: &'static str, mode: u32, content: &str) -> Extra<'static> {
    Extra { path, mode, content: content.into() }
}

/// Whatever becomes of it, the machine is switched off.
fn service() -> String {
    format!(
        "[Unit]
Wants=nginx.service dbus.socket
After=nginx.service dbus.socket
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate
[Service]
Type=oneshot
Environment={INSIDE}=1 RUST_BACKTRACE=0
ExecStart=/{OWN} --exact {TEST} --nocapture
StandardOutput=tty
"
    )
}

/// The host that a driver finds in the machine.
struct Host {
    state: PathBuf,
    scratch: PathBuf,
}

impl Harness for Host {
    fn open(&self) -> Box<dyn Workload> {
        // An emulated machine takes its time.
        let options = Options { start_timeout: Duration::from_secs(60), ..Options::new(&self.state) };
        Box::new(Units::open(options).expect("the directories of a new host can be used"))
    }

    fn scratch(&self) -> &Path {
        &self.scratch
    }
}

fn inside() -> Result<()> {
    let version = Command::new("systemctl").arg("--version").output()?;
    println!("{}", String::from_utf8_lossy(&version.stdout).lines().next().unwrap_or_default());
    // Not in a place that units have of their own.
    let host = Host { state: "/var/lib/conformance/state".into(), scratch: "/var/lib/conformance/scratch".into() };
    fs::create_dir_all(&host.scratch)?;
    println!("missing here: {:?}", host.open().check()?);
    conformance::run(&host);
    promotion(&Path::new("/").join(LEDGER))?;
    println!("{LAST_WORDS}");
    Ok(())
}

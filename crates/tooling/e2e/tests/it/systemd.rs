//! Tests Idunn under systemd in a Debian VM. Only `cargo xtask e2e systemd` runs it.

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

/// Variables that xtask sets: the Debian root file system, and the directory of the executables.
const ROOT: &str = "E2E_DEBIAN";
const PROGRAMS: &str = "E2E_PROGRAMS";
/// The variable with the cache directory that contains the kernel.
const CACHE: &str = "E2E_CACHE";

/// Set when systemd in the VM re-executes this test.
const INSIDE: &str = "E2E_INSIDE_DEBIAN";
const TEST: &str = "systemd::debian_vm_passes_the_conformance_suite_and_deploys_a_service";

const MEMORY_MIB: u32 = 1024;
/// The VM's time limit. Emulation is about ten times slower than the host.
const VM_TIMEOUT: Duration = Duration::from_secs(1800);

/// Sandboxes use `pivot_root`, which fails on the initial root file system. This init moves a bind mount over it first.
const INIT: &str = "#!/bin/sh
mount -t proc proc /proc
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
mount --bind / /mnt
cd /mnt
mount --move . /
export TERM=dumb
exec chroot . /lib/systemd/systemd --system --unit=e2e.service --show-status=no
";

/// The paths of the example service and of this test in the VM.
const LEDGER: &str = "usr/local/lib/ledger";
const TEST_BINARY: &str = "usr/local/lib/e2e";

const SUCCESS_MARKER: &str = "everything inside passed";

#[test]
fn debian_vm_passes_the_conformance_suite_and_deploys_a_service() -> Result<()> {
    if std::env::var_os(INSIDE).is_some() {
        return inside();
    }
    let begin = Instant::now();
    let path_from_env = |variable| {
        let path = std::env::var_os(variable).map(PathBuf::from);
        path.with_context(|| format!("{variable} is not set: run `cargo xtask e2e systemd`"))
    };
    let programs = path_from_env(PROGRAMS)?;
    let mut extras = vec![text("init", 0o755, INIT), text("etc/systemd/system/e2e.service", 0o644, &service())];
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../idunn/idunn/examples/idunn.service");
    extras.push(text("etc/systemd/system/idunn.service", 0o644, &fs::read_to_string(unit)?));
    for (path, program) in [
        ("usr/local/bin/idunn", programs.join("idunn")),
        ("usr/local/bin/idunn-keeper", programs.join("idunn-keeper")),
        ("usr/local/bin/idunn-provision", programs.join("idunn-provision")),
        (LEDGER, programs.join("examples/ledger")),
        (TEST_BINARY, std::env::current_exe()?),
    ] {
        extras.push(Extra { path, mode: 0o755, content: stripped(&program, &programs.join("stripped"))? });
    }
    let root = path_from_env(ROOT)?;
    let machine = Standalone { root: &root, extras: &extras, cpus: 2, memory_mib: MEMORY_MIB };
    let mut machine = machine.boot(&path_from_env(CACHE)?)?;
    println!("{:7.1} s  the machine starts", begin.elapsed().as_secs_f32());

    let id =
        ProcessId { pid: machine.id(), start_ticks: start_ticks(machine.id())?.context("QEMU exited immediately")? };
    let process = Process::open(id)?.context("QEMU exited immediately")?;
    let watchdog = std::thread::spawn(move || {
        if !process.wait_ended(VM_TIMEOUT)? {
            process.kill()?;
        }
        std::io::Result::Ok(())
    });
    let mut passed = false;
    for line in BufReader::new(machine.stdout.take().context("the VM has no console")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).trim_end().to_owned();
        println!("{:7.1} s  {line}", begin.elapsed().as_secs_f32());
        passed |= line == SUCCESS_MARKER;
    }
    let status = machine.wait()?;
    watchdog.join().expect("the watchdog thread panicked")?;
    ensure!(passed, "the VM exited ({status}) before the tests passed; its console output is above");
    Ok(())
}

/// Returns an executable without its debug information, which is most of its size. Leaves a copy in `directory`.
fn stripped(program: &Path, directory: &Path) -> Result<Vec<u8>> {
    fs::create_dir_all(directory)?;
    let copy = directory.join(program.file_name().context("the path has no file name")?);
    let status = Command::new("strip").args(["--strip-debug", "-o"]).args([copy.as_path(), program]).status();
    ensure!(status.context("binutils are not installed")?.success(), "{} cannot be stripped", program.display());
    Ok(fs::read(copy)?)
}

fn text(path: &'static str, mode: u32, content: &str) -> Extra<'static> {
    Extra { path, mode, content: content.into() }
}

/// Returns the unit that runs this test and then powers off the VM.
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
ExecStart=/{TEST_BINARY} --exact {TEST} --nocapture
StandardOutput=tty
"
    )
}

/// The conformance harness inside the VM.
struct Host {
    state: PathBuf,
    scratch: PathBuf,
}

impl Harness for Host {
    fn open(&self) -> Box<dyn Workload> {
        // Allow for slow emulation.
        let options = Options { start_timeout: Duration::from_secs(60), ..Options::new(&self.state) };
        Box::new(Units::open(options).expect("cannot open the systemd driver"))
    }

    fn scratch(&self) -> &Path {
        &self.scratch
    }
}

fn inside() -> Result<()> {
    let version = Command::new("systemctl").arg("--version").output()?;
    println!("{}", String::from_utf8_lossy(&version.stdout).lines().next().unwrap_or_default());
    // Avoid `/tmp`, which is private in each unit.
    let host = Host { state: "/var/lib/conformance/state".into(), scratch: "/var/lib/conformance/scratch".into() };
    fs::create_dir_all(&host.scratch)?;
    println!("driver warnings: {:?}", host.open().check()?);
    conformance::run(&host);
    promotion(&Path::new("/").join(LEDGER))?;
    println!("{SUCCESS_MARKER}");
    Ok(())
}

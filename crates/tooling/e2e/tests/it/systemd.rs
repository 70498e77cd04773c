//! Tests under systemd in a Debian VM. Only `cargo xtask e2e systemd` runs them.
//!
//! On the host, each test boots a VM that contains this test binary, and watches the console for a success marker. The
//! same test then runs inside the VM. One tests Idunn, the deployment daemon, whose systemd *workload driver* runs
//! services as units. The other installs, upgrades and uninstalls `socialweb-computer`.

pub(crate) mod service;

use anyhow::{Context, Result, ensure};
use e2e::idunn::run_systemd_scenario;
use idunn::workload::Workload;
use idunn::workload::conformance::{self, Harness};
use idunn::workload::systemd::{Options, SystemdDriver};
use microvm::{Extra, Standalone};
use os_linux::process::{Process, ProcessId, start_ticks};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// Variables that xtask sets: the Debian root file system, and the directory of the executables.
const ROOT_ARCHIVE_VARIABLE: &str = "E2E_DEBIAN";
const PROGRAMS_VARIABLE: &str = "E2E_PROGRAMS";
/// The variable with the cache directory that contains the kernel.
pub(crate) const CACHE_VARIABLE: &str = "E2E_CACHE";

/// Set when systemd in the VM re-executes this test.
const INSIDE_VM_VARIABLE: &str = "E2E_INSIDE_DEBIAN";
const IDUNN_TEST_NAME: &str = "systemd::idunn_passes_the_conformance_suite_and_deploys_a_service";
const SERVICES_TEST_NAME: &str = "systemd::services_are_installed_upgraded_and_uninstalled";

/// The free space in the VM's root file system, which is in memory.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// The number of further copies of the server that the test of the services has room for.
const SERVER_COPIES: u64 = 5;
/// The VM's time limit. Emulation is about ten times slower than the host.
const VM_TIMEOUT: Duration = Duration::from_secs(1800);

/// Sandboxes use `pivot_root`, which fails on the initial root file system. This init moves a bind mount over it first.
const INIT_SCRIPT: &str = "#!/bin/sh
mount -t proc proc /proc
tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
mount --bind / /mnt
cd /mnt
mount --move . /
export TERM=dumb
exec chroot . /lib/systemd/systemd --system --unit=e2e.service --show-status=no
";

/// The paths of the example service, the server and this test in the VM.
const SERVER_BINARY: &str = "usr/local/bin/socialweb-computer";
const LEDGER_BINARY: &str = "usr/local/lib/ledger";
const TEST_BINARY: &str = "usr/local/lib/e2e";

pub(crate) const SUCCESS_MARKER: &str = "all tests in the VM passed";

#[test]
fn idunn_passes_the_conformance_suite_and_deploys_a_service() -> Result<()> {
    if std::env::var_os(INSIDE_VM_VARIABLE).is_some() {
        return run_inside_vm(test_idunn);
    }
    let idunn_unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../idunn/idunn/examples/idunn.service");
    let mut extras = vec![text_file("etc/systemd/system/idunn.service", 0o644, &fs::read_to_string(idunn_unit)?)];
    for (path, program) in [
        ("usr/local/bin/idunn", "idunn"),
        ("usr/local/bin/idunn-keeper", "idunn-keeper"),
        ("usr/local/bin/idunn-provision", "idunn-provision"),
        (LEDGER_BINARY, "examples/ledger"),
    ] {
        extras.push(executable(path, Path::new(program))?);
    }
    run_in_vm(IDUNN_TEST_NAME, "nginx.service dbus.socket", extras, MIN_FREE_BYTES)
}

#[test]
fn services_are_installed_upgraded_and_uninstalled() -> Result<()> {
    if std::env::var_os(INSIDE_VM_VARIABLE).is_some() {
        return run_inside_vm(|| service::run(&Path::new("/").join(SERVER_BINARY)));
    }
    let extras = vec![executable(SERVER_BINARY, Path::new("socialweb-computer"))?];
    let free_bytes = MIN_FREE_BYTES + SERVER_COPIES * extras[0].content.len() as u64;
    run_in_vm(SERVICES_TEST_NAME, "dbus.socket", extras, free_bytes)
}

fn path_from_env(variable: &str) -> Result<PathBuf> {
    let path = std::env::var_os(variable).map(PathBuf::from);
    path.with_context(|| format!("{variable} is not set: run `cargo xtask e2e systemd`"))
}

/// Boots a VM with the files `extras`, and runs one test in it after `units` have started.
fn run_in_vm(test_name: &str, units: &str, mut extras: Vec<Extra<'static>>, free_bytes: u64) -> Result<()> {
    extras.extend([
        text_file("init", 0o755, INIT_SCRIPT),
        text_file("etc/systemd/system/e2e.service", 0o644, &test_unit(test_name, units)),
        executable(TEST_BINARY, &std::env::current_exe()?)?,
    ]);
    let root = path_from_env(ROOT_ARCHIVE_VARIABLE)?;
    let used_bytes = fs::metadata(&root)?.len() + extras.iter().map(|extra| extra.content.len() as u64).sum::<u64>();
    // The file system may use half of the memory that the packed archive leaves.
    let memory_mib = u32::try_from((used_bytes + 2 * (used_bytes + free_bytes)) >> 20)?;
    let machine = Standalone { root: &root, extras: &extras, cpus: 2, memory_mib };
    watch_console(machine.boot(&path_from_env(CACHE_VARIABLE)?)?, VM_TIMEOUT)
}

/// Prints a VM's console until it exits or is killed after `timeout`. Fails unless it has printed [`SUCCESS_MARKER`].
pub(crate) fn watch_console(mut machine: Child, timeout: Duration) -> Result<()> {
    let started_at = Instant::now();
    let id =
        ProcessId { pid: machine.id(), start_ticks: start_ticks(machine.id())?.context("QEMU exited immediately")? };
    let process = Process::open(id)?.context("QEMU exited immediately")?;
    let watchdog = std::thread::spawn(move || {
        if !process.wait_ended(timeout)? {
            process.kill()?;
        }
        std::io::Result::Ok(())
    });
    let mut passed = false;
    for line in BufReader::new(machine.stdout.take().context("the VM has no console")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).trim_end().to_owned();
        println!("{:7.1} s  {line}", started_at.elapsed().as_secs_f32());
        passed |= line == SUCCESS_MARKER;
    }
    let status = machine.wait()?;
    watchdog.join().expect("the watchdog thread panicked")?;
    ensure!(passed, "the VM exited ({status}) before the tests passed; its console output is above");
    Ok(())
}

/// Returns a built program without its symbols, which are most of its size, as the VM's file `path`.
fn executable(path: &'static str, program: &Path) -> Result<Extra<'static>> {
    let programs_dir = path_from_env(PROGRAMS_VARIABLE)?;
    let (program, copy) = (programs_dir.join(program), tempfile::tempdir_in(&programs_dir)?);
    let stripped = copy.path().join("stripped");
    let status = Command::new("strip").arg("-o").args([&stripped, &program]).status();
    ensure!(status.context("binutils are not installed")?.success(), "{} cannot be stripped", program.display());
    Ok(Extra { path, mode: 0o755, content: fs::read(stripped)? })
}

fn text_file(path: &'static str, mode: u32, content: &str) -> Extra<'static> {
    Extra { path, mode, content: content.into() }
}

/// Returns the unit that runs a test and then powers off the VM.
fn test_unit(test_name: &str, units: &str) -> String {
    format!(
        "[Unit]
Wants={units}
After={units}
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate
[Service]
Type=oneshot
Environment={INSIDE_VM_VARIABLE}=1 RUST_BACKTRACE=0
ExecStart=/{TEST_BINARY} --exact {test_name} --nocapture
StandardOutput=tty
"
    )
}

/// Runs the conformance suite for workload drivers against the systemd driver.
struct SystemdHarness {
    state_dir: PathBuf,
    scratch: PathBuf,
}

impl Harness for SystemdHarness {
    fn open(&self) -> Box<dyn Workload> {
        // Allow for slow emulation.
        let options = Options { start_timeout: Duration::from_secs(60), ..Options::new(&self.state_dir) };
        Box::new(SystemdDriver::open(options).expect("cannot open the systemd driver"))
    }

    fn scratch(&self) -> &Path {
        &self.scratch
    }

    fn passes_key_descriptors(&self) -> bool {
        true
    }
}

fn run_inside_vm(test: fn() -> Result<()>) -> Result<()> {
    let version = Command::new("systemctl").arg("--version").output()?;
    println!("{}", String::from_utf8_lossy(&version.stdout).lines().next().unwrap_or_default());
    test()?;
    println!("{SUCCESS_MARKER}");
    Ok(())
}

fn test_idunn() -> Result<()> {
    // Avoid `/tmp`, which is private in each unit.
    let harness = SystemdHarness {
        state_dir: "/var/lib/conformance/state".into(),
        scratch: "/var/lib/conformance/scratch".into(),
    };
    fs::create_dir_all(&harness.scratch)?;
    println!("driver warnings: {:?}", harness.open().check()?);
    conformance::run(&harness);
    run_systemd_scenario(&Path::new("/").join(LEDGER_BINARY))
}

//! Tests of the systemd driver. Each boots the host's systemd in private namespaces.
//!
//! Besides the driver's conformance suite, they repeat scenarios from other test modules with systemd units: the write
//! lease (one writer at a time), ordinary programs, data migration, and the discovery service Odin.

use idunn::workload::Workload;
use idunn::workload::conformance::{self, Harness};
use idunn::workload::systemd::{Options, SystemdDriver};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Set when the booted systemd re-executes this test.
const REEXEC_VARIABLE: &str = "IDUNN_TEST_INSIDE_SYSTEMD";
/// Units hide `/root`, so the helper needs a bind mount there.
const HIDDEN_KEEPER: &str = "/root/bin/idunn-keeper";

struct DriverHarness {
    state: PathBuf,
    scratch: PathBuf,
}

impl Harness for DriverHarness {
    fn open(&self) -> Box<dyn Workload> {
        Box::new(SystemdDriver::open(Options::new(&self.state)).unwrap())
    }

    fn scratch(&self) -> &Path {
        &self.scratch
    }

    fn passes_key_descriptors(&self) -> bool {
        true
    }
}

#[test]
fn systemd_driver_passes_the_conformance_suite() {
    if std::env::var_os(REEXEC_VARIABLE).is_some() {
        // Avoid `/tmp`, which is private in each unit.
        let harness =
            DriverHarness { state: "/var/lib/idunn-test/state".into(), scratch: "/var/lib/idunn-test/scratch".into() };
        fs::create_dir_all(&harness.scratch).unwrap();
        eprintln!("driver warnings: {:?}", harness.open().check().unwrap());
        return conformance::run(&harness);
    }
    run_under_systemd("/tmp");
}

#[test]
fn units_enforce_the_lease_and_run_unmodified_programs() {
    if std::env::var_os(REEXEC_VARIABLE).is_none() {
        // The driver mounts state below /tmp differently from state in its usual place.
        return run_under_systemd("/srv");
    }
    crate::lease::check_enforcement("systemd-transient");
    crate::programs::check_private_state("systemd-transient");
}

#[test]
fn units_have_scratch_directories() {
    if std::env::var_os(REEXEC_VARIABLE).is_none() {
        return run_under_systemd("/srv");
    }
    crate::scratch::check_private_copies("systemd-transient");
}

#[test]
fn units_run_the_trial_in_isolation_and_keep_the_port_private() {
    if std::env::var_os(REEXEC_VARIABLE).is_none() {
        return run_under_systemd("/srv");
    }
    crate::trial::check_isolation("systemd-transient");
    crate::health::check_exposure("systemd-transient");
}

/// Boots systemd, runs the current test again inside it with `TMPDIR` set to `temp_dir`, and asserts that it passes.
fn run_under_systemd(temp_dir: &str) {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("booting systemd needs root");
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let directory = test_support::tempdir();
    let shared_dir = directory.path();
    let test_binary = std::env::current_exe().unwrap();
    fs::copy(test_binary, shared_dir.join("test")).unwrap();
    fs::copy(Path::new(crate::test_env::IDUNN).with_file_name("idunn-keeper"), shared_dir.join("keeper")).unwrap();
    let program = format!(
        "#!/bin/sh -e\ninstall -D /run/shared/keeper {HIDDEN_KEEPER}\n\
         export IDUNN_KEEPER={HIDDEN_KEEPER} TMPDIR={temp_dir} {REEXEC_VARIABLE}=1\n\
         exec /run/shared/test --exact {test} --nocapture\n"
    );
    fs::write(shared_dir.join("program"), program).unwrap();
    assert!(Command::new("chmod").arg("755").arg(shared_dir.join("program")).status().unwrap().success());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/systemd-host.sh");
    let binary_dir = Path::new(crate::test_env::IDUNN).parent().unwrap();
    let boot_status = Command::new(script).arg(shared_dir).env("PROGRAMS", binary_dir).status().unwrap();
    let read = |name| fs::read_to_string(shared_dir.join(name)).unwrap_or_default();
    let (output, console) = (read("output"), read("console"));
    println!("{output}");
    assert_eq!(read("status").trim(), "0", "{boot_status}; systemd console:\n{console}\ntest output:\n{output}");
    assert!(output.contains(" 1 passed"), "{test} did not run under systemd");
}

mod long {
    use super::*;

    #[test]
    fn units_run_odin_and_migrate_programs() {
        if std::env::var_os(REEXEC_VARIABLE).is_none() {
            return run_under_systemd("/srv");
        }
        crate::managed_odin::check_relay("systemd-transient");
        crate::migrations::check_program_migration("systemd-transient");
    }

    #[test]
    fn units_fence_commands_jobs_and_workers() {
        if std::env::var_os(REEXEC_VARIABLE).is_none() {
            return run_under_systemd("/srv");
        }
        crate::commands::check_fencing("systemd-transient");
    }
}

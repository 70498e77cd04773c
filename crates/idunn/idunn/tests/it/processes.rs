//! Tests of the process driver on the host's kernel.
//!
//! The driver runs each service under a keeper, a small monitoring process that records its exit status.

use idunn::workload::conformance::{self, Harness, script};
use idunn::workload::process::{Options, ProcessDriver};
use idunn::workload::{Observed, ProcessExit, StartOptions, Workload};
use os_linux::process::{Process, find_by_argument};
use std::path::{Path, PathBuf};
use test_support::eventually_blocking;

const KEEPER_PATH: &str = env!("CARGO_BIN_EXE_idunn-keeper");

struct DriverHarness {
    state: PathBuf,
    scratch: PathBuf,
}

impl Harness for DriverHarness {
    fn open(&self) -> Box<dyn Workload> {
        Box::new(ProcessDriver::open(Options::new(&self.state, KEEPER_PATH)).unwrap())
    }

    fn scratch(&self) -> &Path {
        &self.scratch
    }

    fn passes_key_descriptors(&self) -> bool {
        true
    }
}

#[test]
fn process_driver_passes_the_conformance_suite() {
    let directory = test_support::tempdir();
    let scratch = directory.path().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    conformance::run(&DriverHarness { state: directory.path().join("state"), scratch });
}

#[test]
fn killing_the_keeper_kills_the_service() {
    let directory = test_support::tempdir();
    let driver = ProcessDriver::open(Options::new(directory.path(), KEEPER_PATH)).unwrap();
    // A sleep duration that no other process has as an argument.
    let marker = format!("{}.75", 200_000 + std::process::id());
    let launch = script(&format!("trap '' TERM; sleep {marker} & wait"));
    driver.start(&launch, &StartOptions::default()).unwrap();
    eventually_blocking("the service's child", || find_by_argument(&marker).unwrap().first().copied().ok_or(()));

    let instance_directory = directory.path().join(launch.instance.hex());
    let keepers = find_by_argument(instance_directory.to_str().unwrap()).unwrap();
    assert_eq!(keepers.len(), 1);
    Process::open(keepers[0]).unwrap().unwrap().kill().unwrap();
    let exit_status = eventually_blocking("the service to exit", || match driver.observe(&launch.instance) {
        Ok(Observed::Exited(exit_status)) => Ok(exit_status),
        other => Err(other),
    });
    assert_eq!(exit_status, ProcessExit::Unknown);
    assert_eq!(find_by_argument(&marker).unwrap(), [], "no process should outlive its keeper");
    driver.remove(&launch.instance).unwrap();
}

#[test]
fn cgroup_limits_apply_to_the_whole_service() {
    let directory = test_support::tempdir();
    let driver = ProcessDriver::open(Options::new(directory.path(), KEEPER_PATH)).unwrap();
    let warnings = driver.check().unwrap();
    if warnings.iter().any(|warning| warning.contains("no cgroups")) {
        test_support::skip!("needs cgroups: {warnings:?}");
    }
    // Each process alone stays below the limits that they share: 64 MiB, 32 processes and 20% of a CPU.
    let allocate = "x=$(head -c 12000000 /dev/zero | tr '\\0' x); sleep 1000";
    let spin = "i=0; while [ $i -lt 100000000 ]; do i=$((i+1)); done";
    for (resource, text) in [
        ("memory", format!("for i in 1 2 3 4 5 6 7 8; do ({allocate}) & done; wait")),
        ("processes", "for i in $(seq 40); do sleep 1000 & done; exec sleep 1000".to_owned()),
        ("CPU", format!("({spin}) & ({spin}) & wait")),
    ] {
        let mut launch = script(&text);
        launch.limits.cpu_percent = 20;
        driver.start(&launch, &StartOptions::default()).unwrap();
        let cgroup = Path::new("/sys/fs/cgroup/idunn").join(launch.instance.hex());
        let read = |file: &str| std::fs::read_to_string(cgroup.join(file)).unwrap_or_default();
        let read_counter = |file: &str, name: &str| {
            let text = read(file);
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<u64>().ok());
            line.unwrap_or_default()
        };
        eventually_blocking(resource, || match resource {
            "memory" if read_counter("memory.events", "oom_kill") > 0 => Ok(()),
            "processes" if read_counter("pids.events", "max") > 0 => Ok(()),
            "CPU" if read_counter("cpu.stat", "nr_throttled") > 5 => Ok(()),
            _ => Err(["memory.events", "pids.events", "cpu.stat"].map(read)),
        });
        println!("{resource}: {:?}", ["memory.max", "pids.max", "cpu.max"].map(read));
        driver.stop(&launch.instance, std::time::Duration::ZERO).unwrap();
        eventually_blocking("the service to exit", || match driver.observe(&launch.instance) {
            Ok(Observed::Exited(_)) => Ok(()),
            other => Err(other),
        });
        driver.remove(&launch.instance).unwrap();
        assert!(!cgroup.exists(), "the cgroup should be removed");
    }
}

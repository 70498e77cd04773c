//! The process driver against the kernel of this host.

use idunn::workload::conformance::{self, Harness, script};
use idunn::workload::process::{Options, Processes};
use idunn::workload::{Ending, Observed, Workload};
use os_linux::process::{Process, find_by_argument};
use std::path::{Path, PathBuf};
use test_support::eventually_blocking;

const KEEPER: &str = env!("CARGO_BIN_EXE_idunn-keeper");

struct Host {
    state: PathBuf,
    scratch: PathBuf,
}

impl Harness for Host {
    fn open(&self) -> Box<dyn Workload> {
        Box::new(Processes::open(Options::new(&self.state, KEEPER)).unwrap())
    }

    fn scratch(&self) -> &Path {
        &self.scratch
    }
}

#[test]
fn processes_keep_every_promise_of_a_workload_driver() {
    let directory = test_support::tempdir();
    let scratch = directory.path().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    conformance::run(&Host { state: directory.path().join("state"), scratch });
}

#[test]
fn a_service_ends_with_its_keeper_and_is_never_taken_for_running() {
    let directory = test_support::tempdir();
    let driver = Processes::open(Options::new(directory.path(), KEEPER)).unwrap();
    let mark = format!("{}.75", 200_000 + std::process::id());
    let launch = script(&format!("trap '' TERM; sleep {mark} & wait"));
    driver.start(&launch).unwrap();
    eventually_blocking("the service's child", || find_by_argument(&mark).unwrap().first().copied().ok_or(()));

    let own = directory.path().join(launch.instance.hex());
    let keepers = find_by_argument(own.to_str().unwrap()).unwrap();
    assert_eq!(keepers.len(), 1);
    Process::open(keepers[0]).unwrap().unwrap().kill().unwrap();
    let ending = eventually_blocking("the end", || match driver.observe(&launch.instance) {
        Ok(Observed::Exited(ending)) => Ok(ending),
        other => Err(other),
    });
    assert_eq!(ending, Ending::Unseen);
    assert_eq!(find_by_argument(&mark).unwrap(), [], "a process outlived its keeper");
    driver.remove(&launch.instance).unwrap();
}

#[test]
fn the_processes_of_a_service_share_their_limits_where_there_are_cgroups() {
    let directory = test_support::tempdir();
    let driver = Processes::open(Options::new(directory.path(), KEEPER)).unwrap();
    let missing = driver.check().unwrap();
    if missing.iter().any(|missing| missing.contains("no cgroups")) {
        println!("this shows nothing: {missing:?}");
        return;
    }
    // Each of them alone takes less than the 64 MiB, the 32 processes and the fifth of a processor that all may take.
    let hold = "x=$(head -c 12000000 /dev/zero | tr '\\0' x); sleep 1000";
    let spin = "i=0; while [ $i -lt 100000000 ]; do i=$((i+1)); done";
    for (what, text) in [
        ("memory", format!("for i in 1 2 3 4 5 6 7 8; do ({hold}) & done; wait")),
        ("processes", "for i in $(seq 40); do sleep 1000 & done; exec sleep 1000".to_owned()),
        ("processor time", format!("({spin}) & ({spin}) & wait")),
    ] {
        let mut launch = script(&text);
        launch.limits.cpu_percent = 20;
        driver.start(&launch).unwrap();
        let group = Path::new("/sys/fs/cgroup/idunn").join(launch.instance.hex());
        let read = |file: &str| std::fs::read_to_string(group.join(file)).unwrap_or_default();
        let count = |file: &str, name: &str| {
            let text = read(file);
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<u64>().ok());
            line.unwrap_or_default()
        };
        eventually_blocking(what, || match what {
            "memory" if count("memory.events", "oom_kill") > 0 => Ok(()),
            "processes" if count("pids.events", "max") > 0 => Ok(()),
            "processor time" if count("cpu.stat", "nr_throttled") > 5 => Ok(()),
            _ => Err(["memory.events", "pids.events", "cpu.stat"].map(read)),
        });
        println!("{what}: {:?}", ["memory.max", "pids.max", "cpu.max"].map(read));
        driver.stop(&launch.instance, std::time::Duration::ZERO).unwrap();
        eventually_blocking("the end", || match driver.observe(&launch.instance) {
            Ok(Observed::Exited(_)) => Ok(()),
            other => Err(other),
        });
        driver.remove(&launch.instance).unwrap();
        assert!(!group.exists(), "its group is left");
    }
}

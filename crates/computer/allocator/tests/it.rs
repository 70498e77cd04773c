//! Tests the settings in a program that links the crate.
#![allow(clippy::unwrap_used, reason = "clippy does not recognise the helpers of tests as test code")]

use std::process::Command;
use std::{env, fs};

#[global_allocator]
static ALLOCATOR: allocator::Jemalloc = allocator::Jemalloc;

/// Runs this program on one CPU with additional settings, and returns its standard error.
fn run_on_one_cpu(settings: &str, argument: &str) -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let cpus = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
    let last_cpu = cpus.trim().rsplit([',', '-']).next().unwrap();
    let mut command = Command::new("taskset");
    command.args(["--cpu-list", last_cpu]).arg(env::current_exe().unwrap()).arg(argument);
    let output = command.env("_RJEM_MALLOC_CONF", settings).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn the_settings_take_effect_and_start_no_thread() {
    let report = run_on_one_cpu("stats_print:true", "--list");
    for expected in [
        "opt.dirty_decay_ms: 1000 ",
        "opt.muzzy_decay_ms: 0 ",
        "opt.percpu_arena: \"percpu\"",
        "opt.tcache_max: 256\n",
        "(background_thread: false)",
    ] {
        assert!(report.contains(expected), "{expected} is missing:\n{report}");
    }
}

#[test]
fn a_cpu_affinity_causes_no_warning() {
    assert_eq!(run_on_one_cpu("", "--list"), "");
}

#[cfg(target_env = "gnu")]
#[test]
fn background_threads_start_on_request() {
    const PRINT_AT_EXIT: &str = "stats_print:true";
    let is_child = env::var("_RJEM_MALLOC_CONF").is_ok_and(|settings| settings == PRINT_AT_EXIT);
    if is_child {
        allocator::start_background_threads().unwrap();
    } else {
        let report = run_on_one_cpu(PRINT_AT_EXIT, "background_threads_start_on_request");
        assert!(report.contains("(background_thread: true)"), "{report}");
    }
}

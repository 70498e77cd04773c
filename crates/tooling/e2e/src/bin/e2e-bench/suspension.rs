//! The part of `cargo xtask bench ingress` that compares the sleep modes.
//!
//! The workload is PostgreSQL with a volume, and a CGI script that counts its rows. The memory in use is the node's size
//! minus `MemAvailable`, just before the sleep.

use crate::ingress::{Options, measure_medians};
use anyhow::{Context, Result};
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use std::time::{Duration, Instant};
use test_artifacts::{Bound, Figure};

const CLUSTER: &str = "bench";
const MANIFESTS: [&str; 2] = [
    include_str!("../../../tests/it/manifests/guestbook.yaml"),
    include_str!("../../../tests/it/manifests/guestbook-ingress.yaml"),
];
/// Lets the work that follows a wake or a sleep end before the next measurement.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const TARGET_FIRST_BYTE_SECONDS: f64 = 0.4;
pub(super) const IMAGES: [DebianImage; 2] = [DebianImage::POSTGRES, DebianImage::WEB];

pub(super) fn run(options: &Options) -> Result<()> {
    let runs = options.runs;
    let registry = Registry::start()?;
    for image in IMAGES {
        image.push(&registry, &DebianImage::cache_dir()?)?;
    }
    let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag(), LISTEN_FLAG])?;
    let [stop, ..] = measure(&env, &registry, "stop", 512, runs)?;
    let [small, small_saved, small_used] = measure(&env, &registry, "suspend", 512, runs)?;
    println!("first byte from suspension: {small:.2} s (target: at most {TARGET_FIRST_BYTE_SECONDS})");
    println!("suspend / stop: {:.2} (target: at most 0.2)", small / stop);
    println!("saved / in use at 512Mi: {:.2} (target: at most 1.2)", small_saved / small_used);
    Figure::new("first-byte", small).with_peer(stop).with_target(Bound::AtMost(TARGET_FIRST_BYTE_SECONDS)).record()?;
    if !options.no_large_node {
        let [large, large_saved, large_used] = measure(&env, &registry, "suspend", 4096, runs)?;
        println!("4Gi / 512Mi: {:.2} (target: at most 1.5)", large / small);
        println!("saved / in use at 4Gi: {:.2} (target: at most 1.2)", large_saved / large_used);
    }
    env.teardown()
}

/// Returns the medians of the time to the first byte, of the saved memory and of the memory in use.
fn measure(env: &TestEnv, registry: &Registry, mode: &str, memory_mib: u32, runs: u32) -> Result<[f64; 3]> {
    let kubectl = env.cluster(CLUSTER, &[&format!("--sleep-mode={mode}"), &format!("--memory={memory_mib}Mi")])?;
    let site = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?)?;
    registry.create_secret(&kubectl, "registry")?;
    MANIFESTS.iter().try_for_each(|manifest| kubectl.apply(&manifest.replace("REGISTRY", registry.address())))?;
    until("the database", 2 * WAIT_TIMEOUT, || Ok(kubectl.wait(&["pod/db-0"], "--for=condition=Ready").is_ok()))?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let names = ["first byte (s)", "saved (MiB)", "in use (MiB)"];
    let medians = measure_medians(runs, &format!("{mode}, {memory_mib}Mi"), names, || {
        let used_mib = f64::from(memory_mib) - available_mib(&kubectl)?;
        std::thread::sleep(SETTLE_TIME);
        let report = env.run(&["cluster", "sleep", CLUSTER])?;
        let saved = report.split_once("saved: ").and_then(|(_, rest)| rest.split(' ').next());
        std::thread::sleep(SETTLE_TIME);
        let sent_at = Instant::now();
        site.expect("/cgi-bin/visits", 200, "0 visits")?;
        Ok([sent_at.elapsed().as_secs_f64(), saved.map_or(Ok(0.0), str::parse)?, used_mib])
    })?;
    env.run(&["cluster", "delete", CLUSTER])?;
    Ok(medians)
}

fn available_mib(kubectl: &Kubectl) -> Result<f64> {
    let line = kubectl.output(&["exec", "db-0", "--", "grep", "MemAvailable", "/proc/meminfo"])?;
    Ok(line.split_whitespace().nth(1).context("no MemAvailable")?.parse::<f64>()? / 1024.0)
}

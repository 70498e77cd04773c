//! `cargo xtask bench wake`: the time from creating a Pod at zero nodes until its container runs.

use crate::cache_directory;
use anyhow::{Context, Result};
use clap::Args;
use e2e::{Artifacts, DebianImage, IMAGE, Kubectl, Registry, TestEnv, WAIT_TIMEOUT};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use test_artifacts::{Bound, Figure};

/// The maximum ratio of the time with a large image and a volume to the time with busybox.
const TARGET_POSTGRES_RATIO: f64 = 2.0;

#[derive(Args)]
pub(super) struct Options {
    /// Number of measured rounds. One additional round runs first, to fill the caches
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Also measure another version: the target/bin of its checkout, built with the same profile
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
}

/// One workload to measure, with its own cluster.
struct Case<'a> {
    name: &'static str,
    env: &'a TestEnv,
    kubectl: Kubectl,
    pod: Value,
    durations: Vec<Duration>,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let registry = Registry::start()?;
    let postgres_image = DebianImage::POSTGRES.push(&registry, &DebianImage::cache_dir()?)?;
    let env = TestEnv::new(artifacts.clone(), &[&registry.serve_flag()])?;
    let baseline_cache_flag = format!("--cache={}", cache_directory()?.join("baseline-cache").display());
    let baseline_env = options.baseline.as_ref().map(|directory| {
        let (program, agent) = (directory.join("socialweb-computer"), directory.join("socialweb-node"));
        TestEnv::new(Artifacts { program, agent, ..artifacts }, &[&baseline_cache_flag])
    });
    let baseline_env = baseline_env.transpose().context("cannot start the baseline")?;

    let mut postgres_case = Case::new("postgres-and-volume", &env, &postgres_image)?;
    registry.create_secret(&postgres_case.kubectl, "registry")?;
    let pvc = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}}});
    postgres_case.kubectl.apply(&pvc.to_string())?;
    let spec = &mut postgres_case.pod["spec"];
    spec["imagePullSecrets"] = json!([{"name": "registry"}]);
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let mut cases = vec![Case::new("busybox", &env, IMAGE)?, postgres_case];
    cases.extend(baseline_env.as_ref().map(|env| Case::new("baseline-busybox", env, IMAGE)).transpose()?);

    // The cases alternate, so that a change in the host's load affects all of them.
    for round in 0..=options.runs {
        for case in &mut cases {
            let duration = case.measure_wake_time()?;
            // Round 0 only fills the caches.
            case.durations.extend((round > 0).then_some(duration));
        }
    }
    println!("{:<22} {:>8} {:>8} {:>8}", "wake time in seconds", "minimum", "median", "maximum");
    let mut medians = Vec::new();
    for Case { name, mut durations, .. } in cases {
        durations.sort();
        let [minimum, median, maximum] =
            [0, durations.len() / 2, durations.len() - 1].map(|index| durations[index].as_secs_f64());
        println!("{name:<22} {minimum:>8.2} {median:>8.2} {maximum:>8.2}");
        medians.push(median);
    }
    println!("postgres-and-volume / busybox: {:.2} (target: at most {TARGET_POSTGRES_RATIO})", medians[1] / medians[0]);
    Figure::new("busybox", medians[0]).record()?;
    let postgres = Figure::new("postgres", medians[1]).with_peer(medians[0]);
    postgres.with_target(Bound::RatioAtMost(TARGET_POSTGRES_RATIO)).record()?;
    if let Some(baseline_median) = medians.get(2) {
        println!("busybox / baseline-busybox: {:.2} (target: at most 1.3)", medians[0] / baseline_median);
    }
    baseline_env.into_iter().chain([env]).try_for_each(TestEnv::teardown)
}

impl<'a> Case<'a> {
    fn new(name: &'static str, env: &'a TestEnv, image: &str) -> Result<Self> {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "wake"}, "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "main", "image": image, "command": ["sleep", "9999"]}]}});
        // `--hold=1` releases an idle node after one second, so that the next round soon starts from zero nodes.
        Ok(Self { name, env, kubectl: env.cluster(name, &["--hold=1"])?, pod, durations: Vec::new() })
    }

    /// Measures from the response to the create request until a watch shows the Pod as Running.
    fn measure_wake_time(&self) -> Result<Duration> {
        let watch = self.kubectl.stream(&["get", "pods", "--watch"])?;
        self.kubectl.run_with(&["create", "--validate=false", "-f", "-"], self.pod.to_string())?.ok()?;
        let created_at = Instant::now();
        watch.wait_for_output("Running", WAIT_TIMEOUT)?;
        let duration = created_at.elapsed();
        self.kubectl.run_ok(&["delete", "pod/wake"])?;
        self.env.wait_for_no_machines()?;
        e2e::until("zero nodes", WAIT_TIMEOUT, || Ok(self.kubectl.names(&["nodes"])?.is_empty()))?;
        Ok(duration)
    }
}

//! `cargo xtask bench wake`: the time from creating a Pod at zero nodes until its container runs.

use crate::artifacts::{self, BuildMode};
use crate::host;
use crate::step::target_directory;
use anyhow::{Context, Result};
use clap::Parser;
use e2e::{Artifacts, DebianImage, IMAGE, Kubectl, Registry, TestEnv, WAIT_TIMEOUT};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(Parser)]
#[command(bin_name = "cargo xtask bench wake")]
pub(super) struct Options {
    /// Measured rounds, after one that fills the caches
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Build the control plane with optimisations. The node agent always has them
    #[arg(long)]
    release: bool,
    /// Also measure another version: the target/bin of its checkout, built with the same profile
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
}

struct Case<'a> {
    name: &'static str,
    env: &'a TestEnv,
    kubectl: Kubectl,
    pod: Value,
    times: Vec<Duration>,
}

pub(super) fn run(options: &Options) -> Result<()> {
    host::packages()?;
    let artifacts = artifacts::make(if options.release { BuildMode::Release } else { BuildMode::Tests })?;
    let registry = Registry::start()?;
    let postgres = DebianImage::POSTGRES.push(&registry, &target_directory().join("tmp"))?;
    let env = TestEnv::new(artifacts.clone(), &[&registry.serve_flag()])?;
    let baseline_cache = format!("--cache={}", target_directory().join("tmp/baseline-cache").display());
    let baseline = options.baseline.as_ref().map(|directory| {
        let (program, agent) = (directory.join("socialweb-computer"), directory.join("socialweb-node"));
        TestEnv::new(Artifacts { program, agent, ..artifacts }, &[&baseline_cache])
    });
    let baseline = baseline.transpose().context("cannot start the baseline")?;

    let mut large = Case::new("postgres-and-volume", &env, &postgres)?;
    registry.create_secret(&large.kubectl, "registry")?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}}});
    large.kubectl.apply(&claim.to_string())?;
    let spec = &mut large.pod["spec"];
    spec["imagePullSecrets"] = json!([{"name": "registry"}]);
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let mut cases = vec![Case::new("busybox", &env, IMAGE)?, large];
    cases.extend(baseline.as_ref().map(|env| Case::new("baseline-busybox", env, IMAGE)).transpose()?);

    // The cases alternate, so that a change in the host's load affects all of them.
    for round in 0..=options.runs {
        for case in &mut cases {
            let time = case.wake()?;
            case.times.extend((round > 0).then_some(time));
        }
    }
    println!("{:<22} {:>8} {:>8} {:>8}", "seconds", "minimum", "median", "maximum");
    let mut medians = Vec::new();
    for Case { name, mut times, .. } in cases {
        times.sort();
        let [minimum, median, maximum] = [0, times.len() / 2, times.len() - 1].map(|at| times[at].as_secs_f64());
        println!("{name:<22} {minimum:>8.2} {median:>8.2} {maximum:>8.2}");
        medians.push(median);
    }
    println!("postgres-and-volume / busybox: {:.2} (target: at most 2)", medians[1] / medians[0]);
    if let Some(baseline) = medians.get(2) {
        println!("busybox / baseline-busybox: {:.2} (target: at most 1.3)", medians[0] / baseline);
    }
    baseline.into_iter().chain([env]).try_for_each(TestEnv::teardown)
}

impl<'a> Case<'a> {
    fn new(name: &'static str, env: &'a TestEnv, image: &str) -> Result<Self> {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "wake"}, "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "main", "image": image, "command": ["sleep", "9999"]}]}});
        Ok(Self { name, env, kubectl: env.cluster(name, &["--hold=1"])?, pod, times: Vec::new() })
    }

    /// Measures from the response to the create request until a watch shows the Pod as Running.
    fn wake(&self) -> Result<Duration> {
        let watch = self.kubectl.stream(&["get", "pods", "--watch"])?;
        self.kubectl.run_with(&["create", "--validate=false", "-f", "-"], self.pod.to_string())?.ok()?;
        let created = Instant::now();
        watch.wait_for_output("Running", WAIT_TIMEOUT)?;
        let time = created.elapsed();
        self.kubectl.run_ok(&["delete", "pod/wake"])?;
        self.env.wait_for_no_machines()?;
        e2e::until("zero nodes", WAIT_TIMEOUT, || Ok(self.kubectl.names(&["nodes"])?.is_empty()))?;
        Ok(time)
    }
}

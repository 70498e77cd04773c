//! `cargo xtask demo`: scales a cluster from zero nodes to a running Pod and back, or deploys a service with Idunn.

mod idunn;
mod timings;
mod transcript;

use crate::artifacts::{self, BIN, BuildMode};
use crate::host;
use crate::step::{root, step};
use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use std::process::Command;
use std::time::Instant;
use timings::Timings;
use transcript::Transcript;

/// Seconds after which the demo cluster releases an idle node.
const HOLD: &str = "5";

#[derive(Args)]
pub(crate) struct Options {
    /// The demo to run
    #[arg(value_enum, default_value_t)]
    scenario: Scenario,
    /// Number of repetitions; the reported times are medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=50))]
    runs: u32,
    /// Build with optimisations (a much longer build)
    #[arg(long)]
    release: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Scale a cluster from zero nodes to a running Pod and back
    #[default]
    Clusters,
    /// Deploy, upgrade and recover a service with Idunn
    Idunn,
}

impl Options {
    fn build_mode(&self) -> BuildMode {
        if self.release { BuildMode::Release } else { BuildMode::Demo }
    }
}

/// Runs the selected demo.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.scenario == Scenario::Idunn {
        return idunn::run(options);
    }
    host::packages_for_clusters()?;
    let artifacts = artifacts::make(options.build_mode())?;
    let mut prepare = Command::new(&artifacts.program);
    prepare.arg("prepare-host").env("SOCIALWEB_AGENT", &artifacts.agent);
    step("preparing this host for VMs", &mut prepare, "Try `socialweb-computer check-host`.")?;
    let mut timings = Timings::default();
    let demo_started = Instant::now();
    let env = TestEnv::new(artifacts, &[])?;
    let transcript = Transcript::new(&env, demo_started);
    transcript.log("the control plane is up");

    for round in 1..=options.runs {
        if options.runs > 1 {
            transcript.heading(&format!("Round {round} of {}", options.runs));
        }
        transcript.heading("Create a cluster, which is Ready with no nodes");
        let created = Instant::now();
        transcript.program(&["cluster", "create", "demo", "--hold", HOLD])?;
        timings.record("create to Ready", created.elapsed());
        let kubectl = env.kubectl("demo")?;
        transcript.kubectl(&kubectl, &["get", "nodes"])?;
        transcript.kubectl(&kubectl, &["get", "namespaces"])?;

        workload(&env, &transcript, &kubectl, &mut timings, round == 1)?;
        if round == 1 {
            persistent_data(&env, &transcript, &kubectl)?;
        }

        transcript.heading("Delete the cluster");
        transcript.program(&["cluster", "delete", "demo"])?;
    }
    env.teardown()?;
    println!("the control plane has stopped and its files are deleted\n");
    timings.print();
    println!("\nThe demo took {:.0} s. Next:", demo_started.elapsed().as_secs_f32());
    println!("  {BIN}/socialweb-computer serve --help     run your own server; see docs/getting-started.md");
    println!("  cargo xtask test                              run every check and test");
    Ok(())
}

fn workload(
    env: &TestEnv,
    transcript: &Transcript<'_>,
    kubectl: &Kubectl,
    timings: &mut Timings,
    verbose: bool,
) -> Result<()> {
    let show = |arguments: &[&str]| transcript.kubectl(kubectl, arguments);
    transcript.heading("Apply a Deployment: its Pod is Pending at zero nodes");
    let manifest = root().join("examples/hello.yaml");
    let manifest = manifest.to_str().context("the workspace's path is not UTF-8")?;
    show(&["apply", "-f", manifest])?;
    let applied = Instant::now();
    if verbose {
        show(&["get", "pods"])?;
        let pod = kubectl.output(&["get", "pods", "-l", "app=hello", "-o", "name"])?;
        // Fails while the Pod is Pending, and succeeds if the node has already started.
        transcript.try_kubectl(kubectl, &["exec", pod.trim(), "--", "true"])?;
        until("a FailedScheduling event", WAIT_TIMEOUT, || {
            let events = kubectl.output(&["get", "events", "--field-selector", "reason=FailedScheduling"])?;
            Ok(events.contains("no nodes available to schedule pods"))
        })?;
        show(&["get", "events", "--field-selector", "reason=FailedScheduling"])?;
    }

    transcript.heading("A VM starts and joins as a node");
    let started = env.wait_for_machine()?.started()?;
    timings.record("apply to VM start", started.saturating_duration_since(applied));
    until("a node", WAIT_TIMEOUT, || Ok(!kubectl.names(&["nodes"])?.is_empty()))?;
    kubectl.wait(&["node", "--all"], "--for=condition=Ready")?;
    let ready = Instant::now();
    timings.record("VM start to Node Ready", ready.saturating_duration_since(started));
    show(&["get", "nodes"])?;
    kubectl.wait(&["pod", "-l", "app=hello"], "--for=jsonpath={.status.phase}=Running")?;
    timings.record("Node Ready to Pod Running", ready.elapsed());
    timings.record("apply to Pod Running", applied.elapsed());
    show(&["wait", "deployment/hello", "--for=condition=Available", "--timeout=60s"])?;
    show(&["get", "pods", "-o", "wide"])?;

    if verbose {
        transcript.heading("Use logs, exec and port-forward");
        show(&["logs", "deployment/hello"])?;
        show(&["exec", "deployment/hello", "--", "sh", "-c", "echo inside $(hostname); wget -qO- http://hello"])?;
        let page = transcript.page(kubectl, "deployment/hello", 8080)?;
        ensure!(page.contains("hello from a cluster"), "port-forward returned {page:?}");
    }

    transcript.heading("Delete the Deployment: the idle node is released");
    show(&["delete", "-f", manifest])?;
    let deleted = Instant::now();
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    env.wait_for_no_machines()?;
    timings.record("delete to zero (hold of 5 s included)", deleted.elapsed());
    show(&["get", "nodes"])?;
    show(&["get", "namespaces"])?;
    ensure!(kubectl.output(&["get", "ns", "default", "-o", "name"])?.contains("default"), "the API is not responding");
    Ok(())
}

/// Runs a Job twice on one volume, with zero nodes in between.
fn persistent_data(env: &TestEnv, transcript: &Transcript<'_>, kubectl: &Kubectl) -> Result<()> {
    let show = |arguments: &[&str]| transcript.kubectl(kubectl, arguments);
    let manifest = root().join("examples/counter.yaml");
    let manifest = manifest.to_str().context("the workspace's path is not UTF-8")?;
    let titles = ["A Job writes to a volume, and its log outlives the node", "The next node finds the data"];
    for (earlier_runs, title) in titles.into_iter().enumerate() {
        transcript.heading(title);
        show(&["apply", "-f", manifest])?;
        show(&["wait", "job/counter", "--for=condition=Complete", "--timeout=120s"])?;
        until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
        env.wait_for_no_machines()?;
        show(&["get", "nodes"])?;
        show(&["logs", "job/counter"])?;
        let log = kubectl.output(&["logs", "job/counter"])?;
        ensure!(log.lines().count() == earlier_runs + 1, "the volume has lost data: {log:?}");
        show(&["delete", "job/counter"])?;
    }
    Ok(())
}

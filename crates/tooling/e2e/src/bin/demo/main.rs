//! `cargo xtask demo`: signs in to a local compute market, and scales a cluster from zero nodes to a Pod on a rented VM
//! and back. `cargo xtask demo idunn` deploys a service with Idunn, the deployment daemon, instead.
//!
//! On the market, the cluster server (*gateway*) rents VMs from other hosts (*bidders*). xtask builds
//! the artifacts, and runs this program in the root of the workspace.

mod idunn;
mod timings;
mod transcript;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use e2e::{Artifacts, Cli, Kubectl, WAIT_TIMEOUT, until};
use std::time::Instant;
use test_artifacts::BIN_DIR;
use timings::Timings;
use transcript::Transcript;

/// Seconds after which the demo cluster releases an idle node.
const HOLD_SECONDS: &str = "5";

#[derive(Parser)]
enum Scenario {
    Clusters { runs: u32 },
    Idunn,
}

fn main() -> Result<()> {
    match Scenario::parse() {
        Scenario::Clusters { runs } => demo_clusters(runs),
        Scenario::Idunn => idunn::run(),
    }
}

fn demo_clusters(runs: u32) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let mut timings = Timings::default();
    let demo_started = Instant::now();
    let cli = Cli::new(artifacts.clone())?;
    std::fs::copy(&artifacts.image, cli.home().join("busybox.tar"))?;
    let transcript = Transcript::new(&cli, demo_started);
    transcript.heading("Start a gateway, an atproto network and two bidders, which rent out VMs");
    transcript.run_program("dev up --image busybox.tar")?;
    transcript.heading("Sign in with an atproto account that trusts both bidders");
    transcript.run_program("dev login")?;
    transcript.run_program("market vouch list")?;

    for round in 1..=runs {
        if runs > 1 {
            transcript.heading(&format!("Round {round} of {runs}"));
        }
        transcript.heading("Create a cluster, which is Ready with no nodes");
        let create_started = Instant::now();
        transcript.run_program(&format!("cluster create demo --node-provider market --hold {HOLD_SECONDS}"))?;
        timings.record("create to Ready", create_started.elapsed());
        let kubectl = cli.kubectl("demo.kubeconfig", "demo")?;
        transcript.run_kubectl(&kubectl, &["get", "nodes"])?;
        transcript.run_kubectl(&kubectl, &["get", "namespaces"])?;

        demo_workload(&cli, &transcript, &kubectl, &mut timings, round == 1)?;
        if round == 1 {
            demo_persistent_data(&cli, &transcript, &kubectl)?;
        }

        transcript.heading("Delete the cluster");
        transcript.run_program("cluster delete demo")?;
    }
    cli.teardown()?;
    println!("the environment has stopped and its files are deleted\n");
    timings.print();
    println!("\nThe demo took {:.0} s. Next:", demo_started.elapsed().as_secs_f32());
    println!("  {BIN_DIR}/socialweb-computer dev up           try the web console; see docs/guides/local-network.md");
    println!("  {BIN_DIR}/socialweb-computer serve --help     run a server; see docs/tutorials/getting-started.md");
    println!("  cargo xtask test                              run the checks and the short tests");
    Ok(())
}

/// Runs a Deployment from zero nodes and back. With `verbose`, also shows events, logs, exec and port-forward.
fn demo_workload(
    cli: &Cli,
    transcript: &Transcript<'_>,
    kubectl: &Kubectl,
    timings: &mut Timings,
    verbose: bool,
) -> Result<()> {
    let show_kubectl = |arguments: &[&str]| transcript.run_kubectl(kubectl, arguments);
    transcript.heading("Apply a Deployment: its Pod is Pending at zero nodes");
    let manifest = std::path::absolute("examples/hello.yaml")?;
    let manifest = manifest.to_str().context("the workspace's path is not UTF-8")?;
    show_kubectl(&["apply", "-f", manifest])?;
    let applied_at = Instant::now();
    if verbose {
        show_kubectl(&["get", "pods"])?;
        let pod = kubectl.output(&["get", "pods", "-l", "app=hello", "-o", "name"])?;
        // Fails while the Pod is Pending, and succeeds if the node has already started.
        transcript.try_kubectl(kubectl, &["exec", pod.trim(), "--", "true"])?;
        until("a FailedScheduling event", WAIT_TIMEOUT, || {
            let events = kubectl.output(&["get", "events", "--field-selector", "reason=FailedScheduling"])?;
            Ok(events.contains("no nodes available to schedule pods"))
        })?;
        show_kubectl(&["get", "events", "--field-selector", "reason=FailedScheduling"])?;
    }

    transcript.heading("The bidders bid, and the winner's VM joins as a node");
    until("a VM", WAIT_TIMEOUT, || Ok(!cli.dev_machines()?.is_empty()))?;
    let vm_started_at = cli.dev_machines()?.first().context("the VM has exited")?.started()?;
    timings.record("apply to VM start", vm_started_at.saturating_duration_since(applied_at));
    until("a node", WAIT_TIMEOUT, || Ok(!kubectl.names(&["nodes"])?.is_empty()))?;
    kubectl.wait(&["node", "--all"], "--for=condition=Ready")?;
    let node_ready_at = Instant::now();
    timings.record("VM start to Node Ready", node_ready_at.saturating_duration_since(vm_started_at));
    show_kubectl(&["get", "nodes"])?;
    kubectl.wait(&["pod", "-l", "app=hello"], "--for=jsonpath={.status.phase}=Running")?;
    timings.record("Node Ready to Pod Running", node_ready_at.elapsed());
    timings.record("apply to Pod Running", applied_at.elapsed());
    show_kubectl(&["wait", "deployment/hello", "--for=condition=Available", "--timeout=60s"])?;
    show_kubectl(&["get", "pods", "-o", "wide"])?;
    transcript.run_program("cluster get demo")?;

    if verbose {
        transcript.heading("Use logs, exec and port-forward");
        show_kubectl(&["logs", "deployment/hello"])?;
        show_kubectl(&[
            "exec",
            "deployment/hello",
            "--",
            "sh",
            "-c",
            "echo inside $(hostname); wget -qO- http://hello",
        ])?;
        let page = transcript.fetch_page(kubectl, "deployment/hello", 8080)?;
        ensure!(page.contains("hello from a cluster"), "port-forward returned {page:?}");
    }

    transcript.heading("Delete the Deployment: the contract ends, and the bidder destroys the VM");
    show_kubectl(&["delete", "-f", manifest])?;
    let deleted_at = Instant::now();
    wait_for_zero_nodes(cli, kubectl)?;
    timings.record("delete to zero nodes (5 s idle included)", deleted_at.elapsed());
    show_kubectl(&["get", "nodes"])?;
    show_kubectl(&["get", "namespaces"])?;
    ensure!(kubectl.output(&["get", "ns", "default", "-o", "name"])?.contains("default"), "the API is not responding");
    Ok(())
}

fn wait_for_zero_nodes(cli: &Cli, kubectl: &Kubectl) -> Result<()> {
    until("zero nodes", WAIT_TIMEOUT, || Ok(cli.dev_machines()?.is_empty() && kubectl.names(&["nodes"])?.is_empty()))
}

/// Runs a Job twice on one volume, with zero nodes in between.
fn demo_persistent_data(cli: &Cli, transcript: &Transcript<'_>, kubectl: &Kubectl) -> Result<()> {
    let show_kubectl = |arguments: &[&str]| transcript.run_kubectl(kubectl, arguments);
    let manifest = std::path::absolute("examples/counter.yaml")?;
    let manifest = manifest.to_str().context("the workspace's path is not UTF-8")?;
    let titles = ["A Job writes to a volume, and its log outlives the node", "The next node finds the data"];
    for (earlier_runs, title) in titles.into_iter().enumerate() {
        transcript.heading(title);
        show_kubectl(&["apply", "-f", manifest])?;
        show_kubectl(&["wait", "job/counter", "--for=condition=Complete", "--timeout=120s"])?;
        wait_for_zero_nodes(cli, kubectl)?;
        show_kubectl(&["get", "nodes"])?;
        show_kubectl(&["logs", "job/counter"])?;
        let log = kubectl.output(&["logs", "job/counter"])?;
        ensure!(log.lines().count() == earlier_runs + 1, "the volume has lost data: {log:?}");
        show_kubectl(&["delete", "job/counter"])?;
    }
    Ok(())
}

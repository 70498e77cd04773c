//! Docker-in-Docker: `examples/ci-runner.yaml` with Debian's dockerd, from zero nodes and back. Every Docker daemon runs
//! inside a node.

use crate::FAST_SCALE_DOWN;
use crate::images::{BUSYBOX_SCRIPT, create_layer};
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

const EXAMPLE: &str = include_str!("../../../../../examples/ci-runner.yaml");
/// The address at which nodes reach the host's loopback interface.
const HOST_IP_FROM_GUEST: &str = "10.0.2.2";
/// Emulated nodes share the host's CPUs, so the time grows with their number.
const TIMEOUT_PER_POD: Duration = Duration::from_secs(480);

mod extended {
    use super::*;

    #[test]
    fn five_jobs_build_on_five_nodes_and_the_cluster_returns_to_zero() -> Result<()> {
        run_example(5)
    }
}

fn run_example(pod_count: u32) -> Result<()> {
    // Pods cannot reach a registry that is configured for the host, so dockerd pulls from a second one.
    let (host_registry, pod_registry) = (Registry::start_public()?, Registry::start_public()?);
    let allow_flag = pod_registry.address().replace("localhost:", "--node-allow-host-port=");
    let env =
        TestEnv::new(Artifacts::from_environment()?, &[&host_registry.serve_flag(), &allow_flag, "--no-prepare"])?;
    let docker_image = DebianImage::DOCKER.push(&host_registry, &DebianImage::cache_dir()?)?;
    let base_layer = create_layer(&env, "base", &format!("{BUSYBOX_SCRIPT}; ln -s busybox bin/nslookup"))?;
    pod_registry.push("busybox:1", &[&base_layer], &json!({}))?;
    let registry_from_pod = pod_registry.address().replace("localhost", HOST_IP_FROM_GUEST);
    let manifest = adapt_example(&docker_image, &registry_from_pod, pod_count)?;
    let kubectl = env.cluster("ci", FAST_SCALE_DOWN)?;
    ensure!(env.machines()?.is_empty(), "the cluster did not start with zero nodes");
    kubectl.apply(&manifest)?;
    wait_for_job(&kubectl, TIMEOUT_PER_POD * pod_count).with_context(|| diagnostics(&kubectl))?;

    until("zero nodes", WAIT_TIMEOUT * pod_count, || {
        Ok(env.machines()?.is_empty() && kubectl.names(&["nodes"])?.is_empty())
    })?;
    let pods = kubectl.list(&["pods"])?;
    let nodes: BTreeSet<_> = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    ensure!(nodes.len() == pod_count as usize, "{} Pods ran on the nodes {nodes:?}", pods.len());
    let api_address = kubectl.output(&["get", "service/kubernetes", "-o", "jsonpath={.spec.clusterIP}"])?;
    for pod in kubectl.names(&["pods"])? {
        // Only BuildKit prints the first text. The address proves that the nested container has NAT and cluster DNS.
        let build_log = kubectl.output(&["logs", &pod, "-c", "build"])?;
        for expected in ["load build definition", "\nhello from an image", &format!("Address: {api_address}\n")] {
            ensure!(build_log.contains(expected), "the log of {pod} lacks {expected:?}:\n{build_log}");
        }
        let daemon_log = kubectl.output(&["logs", &pod, "-c", "dockerd"])?;
        let driver_line = daemon_log.lines().find(|line| line.contains(r#"msg="Docker daemon""#));
        ensure!(driver_line.is_some_and(|line| line.contains("=overlay2")), "{pod} lacks overlay2:\n{daemon_log}");
    }
    env.teardown()
}

/// Returns the example with the test's images and `pod_count` Pods.
fn adapt_example(docker_image: &str, registry_from_pod: &str, pod_count: u32) -> Result<String> {
    let mut manifest = EXAMPLE.to_owned();
    for (shipped, replacement) in [
        ("docker:28-dind", docker_image.to_owned()),
        ("docker:28-cli", docker_image.to_owned()),
        ("FROM busybox:1.37", format!("FROM {registry_from_pod}/busybox:1")),
        // The BuildKit of Docker 20.10 uses plain HTTP only if the flag has the scheme.
        ("[dockerd,", format!("[dockerd, '--insecure-registry=http://{registry_from_pod}',")),
        ("completions: 5", format!("completions: {pod_count}")),
    ] {
        ensure!(manifest.contains(shipped), "the example no longer contains {shipped:?}");
        manifest = manifest.replace(shipped, &replacement);
    }
    Ok(manifest)
}

fn wait_for_job(kubectl: &Kubectl, timeout: Duration) -> Result<()> {
    until("the completion of the Job", timeout, || {
        // This call blocks, so that polling does not take CPU time from the nodes.
        let waited = kubectl.run(&["wait", "job/ci", "--for=condition=Complete", "--timeout=10s"])?;
        ensure!(kubectl.get("job/ci")?["status"]["failed"].is_null(), "a Pod has failed");
        Ok(waited.status.success())
    })
}

fn diagnostics(kubectl: &Kubectl) -> String {
    let logs = |container| vec!["logs", "-l", "app=ci", "--prefix", "--tail=40", "-c", container];
    let outputs = [vec!["events"], logs("dockerd"), logs("build")].map(|arguments| kubectl.run(&arguments));
    outputs.into_iter().flatten().map(|printed| printed.output + &printed.errors).collect()
}

mod long {
    use super::*;

    #[test]
    fn a_job_builds_and_runs_an_image_beside_dockerd() -> Result<()> {
        run_example(1)
    }
}

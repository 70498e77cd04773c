//! kopf from PyPI runs in a Pod of a cluster that goes to zero nodes after each event.

use super::{CLUSTER, delete_cluster, install_memos, memo, start_cluster};
use anyhow::{Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{DebianImage, Kubectl, Mode, Registry, TestEnv};
use std::time::Instant;

const KOPF_MANIFEST: &str = include_str!("../../manifests/kopf.yaml");

/// Creates and deletes Memos, each time from zero nodes. `cycles` counts the wakes.
fn run_cycles(env: &TestEnv, kubectl: &Kubectl, cycles: usize) -> Result<()> {
    for cycle in 0..cycles {
        let name = format!("m{}", cycle / 2);
        let resource = format!("memo/{name}");
        wait_until_asleep(env, CLUSTER)?;
        let processes = env.helper_processes()?;
        ensure!(processes.is_empty(), "the sleeping cluster has processes: {processes:?}");
        let started = Instant::now();
        if cycle % 2 == 0 {
            kubectl.apply(&memo(&name, "hello"))?;
            kubectl.wait(&[&resource], "--for=jsonpath={.status.text}=hello")?;
        } else {
            kubectl.run_ok(&["delete", &resource, "--wait=false"])?;
            kubectl.wait(&[&resource], "--for=delete")?;
        }
        eprintln!("cycle {cycle}: the operator was done after {:.2?}", started.elapsed());
    }
    wait_until_asleep(env, CLUSTER)
}

fn start_operator(mode: &str) -> Result<(TestEnv, Kubectl, Registry)> {
    let registry = Registry::start_public()?;
    let image = DebianImage::KOPF.push(&registry, &DebianImage::cache_dir()?)?;
    let (env, kubectl, _) = start_cluster(Mode::Vms, &registry.serve_flag())?;
    install_memos(&kubectl)?;
    kubectl.apply(&KOPF_MANIFEST.replace("IMAGE", &image))?;
    kubectl.apply(&memo("first", "hello"))?;
    kubectl.wait(&["memo/first"], "--for=jsonpath={.status.text}=hello")?;
    env.run(&["cluster", "update", CLUSTER, "--sleep-after=5s", "--sleep-mode", mode])?;
    Ok((env, kubectl, registry))
}

#[test]
fn kopf_handles_each_event_in_the_mode_stop() -> Result<()> {
    let (env, kubectl, _registry) = start_operator("stop")?;
    run_cycles(&env, &kubectl, 2)?;
    delete_cluster(env)
}

#[test]
fn kopf_loses_no_event_and_never_restarts_in_twenty_suspensions() -> Result<()> {
    let (env, kubectl, _registry) = start_operator("suspend")?;
    let identity = || kubectl.output(&["get", "pods", "-o=jsonpath={.items[*].metadata.uid} {..restartCount}"]);
    let before = identity()?;
    run_cycles(&env, &kubectl, 20)?;
    let log = kubectl.output(&["logs", "deployment/operator"])?;
    let events: Vec<&str> =
        log.lines().filter(|line| line.starts_with("created m") || line.starts_with("deleted m")).collect();
    let expected: Vec<String> =
        (0..10).flat_map(|index| [format!("created m{index}"), format!("deleted m{index}")]).collect();
    assert_eq!(events, expected, "{log}");
    assert_eq!(identity()?, before);
    delete_cluster(env)
}

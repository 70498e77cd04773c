//! In the sleep mode `suspend`, a cluster has no process while it sleeps, and its Pods continue afterwards.

mod extended;

use super::frozen::{SavedVolume, Workload};
use super::{CLUSTER, delete_cluster, start_cluster_with_flags};
use crate::accounts::{create_account, create_cluster};
use crate::ingress::SITE_MANIFEST;
use crate::volumes::shell;
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use std::fs::File;
use std::time::UNIX_EPOCH;

const COUNTER_MANIFEST: &str = include_str!("../manifests/counter.yaml");

/// Selects the mode, with small nodes, which are saved faster.
fn enable_suspension(env: &TestEnv) -> Result<()> {
    env.run(&["cluster", "update", CLUSTER, "--sleep-mode=suspend", "--memory=256Mi"]).map(drop)
}

/// Runs `cluster sleep`, and checks that the cluster has no process left.
fn suspend(env: &TestEnv) -> Result<()> {
    let mut result = Ok(String::new());
    // The server may not have noticed yet that the last stream has ended.
    until("the end of all traffic", WAIT_TIMEOUT, || {
        result = env.run(&["cluster", "sleep", CLUSTER]);
        Ok(!result.as_ref().is_err_and(|error| format!("{error:#}").contains("is open")))
    })?;
    let output = result?;
    ensure!(output.contains("MiB of memory"), "the nodes were not saved: {output}");
    let processes = env.helper_processes()?;
    ensure!(processes.is_empty(), "the suspended cluster has processes: {processes:?}");
    Ok(())
}

fn start_counter(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(COUNTER_MANIFEST)?;
    kubectl.wait(&["pod/counter"], "--for=condition=Ready")?;
    shell(kubectl, "counter", "until [ -e /scratch/count ]; do sleep 1; done").map(drop)
}

fn read_counter(kubectl: &Kubectl) -> Result<u64> {
    Ok(shell(kubectl, "counter", "cat /scratch/count")?.parse()?)
}

/// The UID, the address and the restart counts of each Pod.
fn pod_identities(kubectl: &Kubectl) -> Result<String> {
    let template = "{range .items[*]}{.metadata.uid} {.status.podIP} {.status.containerStatuses[*].restartCount};{end}";
    kubectl.output(&["get", "pods", &format!("-o=jsonpath={template}")])
}

fn wait_for_description(env: &TestEnv, text: &str) -> Result<()> {
    let describe = || env.run(&["cluster", "get", CLUSTER]);
    until(text, WAIT_TIMEOUT, || Ok(describe()?.contains(text))).with_context(|| describe().unwrap_or_default())
}

fn wait_for_event(kubectl: &Kubectl, text: &str) -> Result<()> {
    let events = || kubectl.output(&["events"]);
    until(text, WAIT_TIMEOUT, || Ok(events()?.contains(text))).with_context(|| events().unwrap_or_default())
}

#[test]
fn a_bare_pod_keeps_its_memory_and_a_damaged_state_starts_cold() -> Result<()> {
    let workload = Workload::new()?;
    let (env, kubectl, site) = start_cluster_with_flags(Mode::Vms, &["--hibernate-after=1s", &workload.serve_flag()?])?;
    enable_suspension(&env)?;
    start_counter(&kubectl)?;
    kubectl.apply(SITE_MANIFEST)?;
    kubectl.run_ok(&["run", "doomed", "--image", IMAGE, "--command", "--", "sleep", "9999"])?;
    workload.start(&kubectl)?;
    kubectl.wait(&["pods", "--all"], "--for=condition=Ready")?;
    site.wait_for("/", 200, "version 1")?;
    shell(&kubectl, "counter", "echo unsynced > /data/file")?;
    let (identities, count) = (pod_identities(&kubectl)?, read_counter(&kubectl)?);

    suspend(&env)?;
    ensure!(kubectl.output(&["get", "nodes"])?.contains("Ready,Suspended"), "the Node lacks its condition");
    wait_for_description(&env, "Hibernated=True")?;
    let volume = SavedVolume::read(&env, &kubectl)?;
    env.crash();
    env.start()?;
    site.expect("/", 200, "version 1")?;
    let host_time = UNIX_EPOCH.elapsed()?.as_secs();
    ensure!(shell(&kubectl, "counter", "date +%s")?.parse::<u64>()? + 1 >= host_time, "the clock is behind");
    until("the counter to continue", WAIT_TIMEOUT, || Ok(read_counter(&kubectl)? > count + 1))?;
    assert_eq!(pod_identities(&kubectl)?, identities);
    workload.check_and_delete(&kubectl, &volume)?;
    wait_for_description(&env, "LastWake=True (Resumed)")?;
    until("the Node's condition to end", WAIT_TIMEOUT, || {
        Ok(!kubectl.output(&["get", "nodes"])?.contains("Suspended"))
    })?;
    let machine = env.wait_for_machine()?;
    ensure!(!machine.directory().join("saved").exists(), "the saved memory was not deleted");

    suspend(&env)?;
    kubectl.run_ok(&["delete", "pod/doomed", "--grace-period=1"])?;
    suspend(&env)?;
    kubectl.run_ok(&["patch", "pvc/counter", "-p", r#"{"spec": {"resources": {"requests": {"storage": "64Mi"}}}}"#])?;
    kubectl.until("pvc/counter", |claim| claim["status"]["capacity"]["storage"] == "64Mi")?;
    suspend(&env)?;
    wait_for_description(&env, "Hibernated=True")?;
    ensure!(read_counter(&kubectl)? > count, "`exec` did not resume the counter");

    suspend(&env)?;
    File::options().write(true).open(machine.directory().join("saved/memory"))?.set_len(1 << 20)?;
    site.expect("/", 200, "version 1")?;
    wait_for_event(&kubectl, "is missing or damaged")?;
    wait_for_event(&kubectl, "No controller recreates these Pods: default/counter")?;
    kubectl.apply(&COUNTER_MANIFEST.replace("32Mi", "64Mi"))?;
    kubectl.wait(&["pod/counter"], "--for=condition=Ready")?;
    assert_eq!(shell(&kubectl, "counter", "cat /data/file")?, "unsynced");
    suspend(&env)?;
    delete_cluster(env)
}

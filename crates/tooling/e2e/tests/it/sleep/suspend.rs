//! In the sleep mode `suspend`, a cluster has no process while it sleeps, and its Pods continue afterwards.

mod extended;

use super::frozen::{SavedVolume, Workload};
use super::{CLUSTER, delete_cluster, start_cluster_with_flags};
use crate::accounts::{create_account, create_cluster};
use crate::ingress::SITE_MANIFEST;
use crate::volumes::shell;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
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

mod long {
    use super::*;

    #[test]
    fn a_bare_pod_keeps_its_memory_and_a_damaged_state_starts_cold() -> Result<()> {
        let workload = Workload::new()?;
        let (env, kubectl, site) =
            start_cluster_with_flags(Mode::Vms, &["--hibernate-after=1s", &workload.serve_flag()?])?;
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
        kubectl.run_ok(&[
            "patch",
            "pvc/counter",
            "-p",
            r#"{"spec": {"resources": {"requests": {"storage": "64Mi"}}}}"#,
        ])?;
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

    #[test]
    fn a_suspended_node_counts_toward_storage_instead_of_nodes() -> Result<()> {
        let env =
            TestEnv::new(Artifacts::from_environment()?, &["--account-max-nodes=1", "--account-max-volume-size=40Mi"])?;
        let (root, account) = (env.root_kubectl(), create_account(&env, "tenant")?);
        let (first, second) = (create_cluster(&account, "first")?, create_cluster(&account, "second")?);
        let patch = |name: &str, patch: Value| {
            account.run_ok(&["patch", "cluster", name, "--type=merge", "-p", &patch.to_string()])
        };
        let request_sleep =
            || patch("first", json!({"metadata": {"annotations": {"socialweb.computer/sleep": "now"}}}));
        let wait_for_status =
            |text: &str| account.until("cluster/first", |cluster| cluster["status"].to_string().contains(text));
        let usage = || {
            let report = root.output(&["get", "--raw", "/apis/tenancy.kcp.io/v1alpha1/workspaces/tenant/usage"])?;
            let usage = &serde_json::from_str::<Value>(&report)?["usage"];
            usage["nodes"].as_u64().zip(usage["volumeBytes"].as_u64().map(|bytes| bytes >> 20)).context(report)
        };
        patch("first", json!({"spec": {"sleep": {"mode": "suspend"}, "nodes": {"memoryMiB": 256}}}))?;
        first.apply(COUNTER_MANIFEST)?;
        first.wait(&["pod/counter"], "--for=condition=Ready")?;
        let identities = pod_identities(&first)?;

        request_sleep()?;
        wait_for_status("exceed the account's storage limit")?;
        wait_for_status("the last wake took")?;
        // The volume has 32 MiB, and a resumed node keeps its saved memory.
        assert!(matches!(usage()?, (1, 33..)));

        root.run_ok(&["annotate", "workspace/tenant", "socialweb.computer/max-volume-bytes=1Gi"])?;
        request_sleep()?;
        wait_for_status("1 node is saved")?;
        let (nodes, storage_mib) = usage()?;
        ensure!(nodes == 0 && storage_mib > 64, "the account uses {nodes} nodes and {storage_mib} MiB");

        // The other cluster takes the account's only node.
        second.run_ok(&["run", "other", "--image", IMAGE, "--command", "--", "sleep", "9999"])?;
        until("the other cluster's node", WAIT_TIMEOUT, || Ok(usage()?.0 == 1))?;
        first.run(&["logs", "counter"])?.expect_error("the cluster's nodes are suspended")?;
        wait_for_status("the account's node limit is reached")?;
        account.run_ok(&["delete", "cluster/second"])?;
        account.until("cluster/first", |cluster| cluster["status"]["sleep"].is_null())?;
        ensure!(read_counter(&first)? > 0 && pod_identities(&first)? == identities, "the Pod did not continue");
        assert!(matches!(usage()?, (1, resumed_mib @ 33..) if resumed_mib < storage_mib));
        account.run_ok(&["delete", "cluster/first"])?;
        env.teardown()
    }
}

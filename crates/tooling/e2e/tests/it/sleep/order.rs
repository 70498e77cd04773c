//! The order in which a wake starts Jobs and the members of a StatefulSet. These tests need no VM.

use super::{CLUSTER, delete_cluster, stuck};
use anyhow::{Result, ensure};
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

/// Starts a cluster with the StatefulSet `db`. A new Pod of the set is unready until [`make_ready`].
fn running_database(mode_flag: &str, replicas: u32) -> Result<(TestEnv, Kubectl)> {
    let env = TestEnv::simulated(&["--wake-timeout=5m"])?;
    let kubectl = env.cluster(CLUSTER, &[mode_flag])?;
    let labels = json!({"app": "db"});
    let container = json!({"name": "main", "image": IMAGE, "command": ["sleep", "9999"],
        "readinessProbe": {"exec": {"command": ["test", "-e", "/ready"]}, "periodSeconds": 1}});
    let template = json!({"metadata": {"labels": labels},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1}});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"serviceName": "db", "replicas": replicas, "selector": {"matchLabels": labels}, "template": template}});
    kubectl.apply(&set.to_string())?;
    for ordinal in 0..replicas {
        make_ready(&kubectl, &format!("db-{ordinal}"))?;
    }
    kubectl.until("statefulset/db", |set| set["status"]["readyReplicas"] == replicas)?;
    Ok((env, kubectl))
}

fn sleeping_database(mode_flag: &str, replicas: u32) -> Result<(TestEnv, Kubectl)> {
    let (env, kubectl) = running_database(mode_flag, replicas)?;
    put_to_sleep(&env)?;
    Ok((env, kubectl))
}

fn put_to_sleep(env: &TestEnv) -> Result<()> {
    // The stream of the last `exec` may still be open.
    until("the sleep", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "sleep", CLUSTER]).is_ok()))
}

fn make_ready(kubectl: &Kubectl, pod: &str) -> Result<()> {
    until(pod, WAIT_TIMEOUT, || Ok(kubectl.run_ok(&["exec", pod, "--", "touch", "/ready"]).is_ok()))
}

fn apply_job(kubectl: &Kubectl, metadata: Value) -> Result<()> {
    let container = json!({"name": "main", "image": IMAGE, "command": ["true"]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata,
        "spec": {"backoffLimit": 0, "template": {"spec": {"restartPolicy": "Never", "containers": [container]}}}});
    kubectl.apply(&job.to_string())
}

#[test]
fn a_job_waits_for_the_workloads_unless_it_is_exempt() -> Result<()> {
    let (env, kubectl) = sleeping_database("--sleep-mode=stop", 1)?;
    apply_job(&kubectl, json!({"name": "backup"}))?;
    let events = || kubectl.output(&["events", "--for=job/backup"]);
    until("the Event", WAIT_TIMEOUT, || Ok(events()?.contains("WaitingForWake")))?;
    apply_job(&kubectl, json!({"name": "migration", "annotations": {"socialweb.computer/wait-on-wake": "false"}}))?;
    kubectl.wait(&["job/migration"], "--for=condition=Complete")?;
    ensure!(kubectl.get("job/backup")?["status"]["startTime"].is_null(), "the Job started before its database");

    make_ready(&kubectl, "db-0")?;
    kubectl.wait(&["job/backup"], "--for=condition=Complete")?;
    delete_cluster(env)
}

#[test]
fn a_waiting_job_resumes_a_suspended_cluster() -> Result<()> {
    let (env, kubectl) = sleeping_database("--sleep-mode=suspend", 1)?;
    apply_job(&kubectl, json!({"name": "backup"}))?;
    kubectl.wait(&["job/backup"], "--for=condition=Complete")?;
    delete_cluster(env)
}

mod long {
    use super::*;

    #[test]
    fn ordered_members_return_although_the_first_waits_for_its_peer() -> Result<()> {
        let (env, kubectl) = sleeping_database("--sleep-mode=stop", 2)?;
        env.run(&["cluster", "wake", CLUSTER, "--no-wait"])?;
        make_ready(&kubectl, "db-1")?;
        make_ready(&kubectl, "db-0")?;
        kubectl.until("statefulset/db", |set| {
            set["status"]["readyReplicas"] == 2 && set["status"]["conditions"].is_null()
        })?;
        delete_cluster(env)
    }

    #[test]
    fn a_job_that_was_stuck_waits_for_the_workloads() -> Result<()> {
        let (env, kubectl) = running_database("--sleep-mode=stop", 1)?;
        kubectl.apply(&stuck::job())?;
        let is_bound = || {
            let pods = kubectl.list(&["pods", "--selector=job-name=report"])?;
            anyhow::Ok(pods.iter().any(|pod| pod["spec"]["nodeName"].is_string()))
        };
        until("the Job's Pod on a node", WAIT_TIMEOUT, &is_bound)?;
        put_to_sleep(&env)?;

        kubectl.run_ok(&stuck::CREATE_SECRET)?;
        until("the database's container", WAIT_TIMEOUT, || {
            Ok(kubectl.run_ok(&["exec", "db-0", "--", "true"]).is_ok())
        })?;
        ensure!(!is_bound()?, "the Job started before its database");
        make_ready(&kubectl, "db-0")?;
        kubectl.wait(&["job/report"], "--for=condition=Complete")?;
        delete_cluster(env)
    }
}

//! A cluster does not fall asleep if its Pods could not start again, and a wake that cannot succeed names the cause.

use super::{CLUSTER, delete_cluster, enable_sleep, start_cluster_with_flags};
use crate::ingress::SITE_MANIFEST;
use anyhow::{Context, Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

fn workload(kind: &str, name: &str, replicas: u32) -> Value {
    let labels = json!({"app": name});
    let container = json!({"name": "main", "image": IMAGE, "command": ["sleep", "9999"],
        "resources": {"requests": {"cpu": "1m", "memory": "4Mi"}}});
    let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": {"replicas": replicas,
        "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}})
}

fn run(kubectl: &Kubectl, command: &str) -> Result<()> {
    kubectl.run_ok(&command.split(' ').collect::<Vec<_>>())
}

fn expect_refusal(env: &TestEnv, cause: &str) -> Result<()> {
    let error = env.run(&["cluster", "sleep", CLUSTER]).err().with_context(|| format!("slept despite: {cause}"))?;
    ensure!(format!("{error:#}").contains(cause), "expected {cause:?} in: {error:#}");
    Ok(())
}

fn wait_for_description(env: &TestEnv, text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", CLUSTER])?.contains(text)))
}

#[test]
fn a_deleted_claim_of_any_member_prevents_sleep() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster(CLUSTER, &[])?;
    let mut set = workload("StatefulSet", "db", 2);
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "64Mi"}}}}]);
    set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    kubectl.apply(&set.to_string())?;
    kubectl.until("statefulset/db", |set| set["status"]["readyReplicas"] == 2)?;
    run(&kubectl, "delete pvc data-db-1 --wait=false")?;
    expect_refusal(&env, "PersistentVolumeClaim data-db-1 is missing or being deleted")?;
    delete_cluster(env)
}

mod long {
    use super::*;

    #[test]
    fn the_check_of_fifty_workloads_logs_its_duration() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster(CLUSTER, &[])?;
        let items: Vec<Value> = (0..50).map(|number| workload("Deployment", &format!("web-{number}"), 1)).collect();
        kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
        until("the Pods", WAIT_TIMEOUT, || {
            Ok(kubectl.list(&["deployments"])?.iter().all(|deployment| deployment["status"]["readyReplicas"] == 1))
        })?;
        run(&kubectl, "create quota team --hard=pods=50")?;
        env.run(&["cluster", "sleep", CLUSTER, "--no-wait"])?;
        let log = std::fs::read_to_string(env.directory().join("serve.log"))?;
        let line = log.lines().find(|line| line.contains("checked that the cluster can wake"));
        println!("{}", line.context("the server logged no check")?);
        delete_cluster(env)
    }

    #[test]
    fn a_quota_that_was_added_during_the_sleep_fails_the_wake() -> Result<()> {
        let (env, kubectl, site) = start_cluster_with_flags(Mode::InProcess, &[])?;
        kubectl.apply(SITE_MANIFEST)?;
        kubectl.apply(&workload("StatefulSet", "db", 1).to_string())?;
        for resource in ["deployment/site", "statefulset/db"] {
            kubectl.until(resource, |object| object["status"]["readyReplicas"] == 1)?;
        }
        // A workload that is already broken does not prevent the sleep.
        let mut broken = workload("Deployment", "broken", 1);
        broken["spec"]["template"]["spec"]["serviceAccountName"] = json!("absent");
        kubectl.apply(&broken.to_string())?;
        kubectl.until("deployment/broken", |broken| broken["status"]["observedGeneration"] == 1)?;
        env.run(&["cluster", "sleep", CLUSTER])?;

        run(&kubectl, "create quota team --hard=limits.memory=2Gi")?;
        // Quotas do not affect the replacements that already exist.
        run(&kubectl, "delete pods --all")?;
        site.expect("/", 503, "This site failed to start")?;
        wait_for_description(&env, "StatefulSet default/db cannot start: failed quota: team")?;

        run(&kubectl, "delete quota team")?;
        wait_for_description(&env, "LastWake=True")?;
        ensure!(!env.run(&["cluster", "get", CLUSTER])?.contains("WakeBlocked"), "the condition outlasted the wake");
        delete_cluster(env)
    }

    #[test]
    fn a_cluster_stays_awake_until_its_ready_pods_could_start_again() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster(CLUSTER, &[])?;
        run(&kubectl, "create serviceaccount web")?;
        run(&kubectl, "create secret generic web --from-literal=token=a")?;
        let mut web = workload("Deployment", "web", 2);
        let spec = &mut web["spec"]["template"]["spec"];
        spec["serviceAccountName"] = json!("web");
        spec["containers"][0]["env"] =
            json!([{"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "web", "key": "token"}}}]);
        kubectl.apply(&web.to_string())?;
        kubectl.until("deployment/web", |web| web["status"]["readyReplicas"] == 2)?;
        for (change, cause, fix) in [
            ("create quota team --hard=limits.memory=2Gi", "failed quota: team", "delete quota team"),
            ("delete serviceaccount web", "service account default/web", "create serviceaccount web"),
            (
                "label namespace default pod-security.kubernetes.io/enforce=restricted",
                "violates PodSecurity",
                "label namespace default pod-security.kubernetes.io/enforce-",
            ),
            (
                r#"patch secret web -p {"data":{"token":null}}"#,
                "key token of Secret web is missing",
                r#"patch secret web -p {"stringData":{"token":"a"}}"#,
            ),
        ] {
            run(&kubectl, change)?;
            expect_refusal(&env, cause)?;
            run(&kubectl, fix)?;
        }

        run(&kubectl, "create quota team --hard=pods=1")?;
        enable_sleep(&env)?;
        wait_for_description(&env, "(KeptAwake) Deployment default/web could not start again: exceeded quota: team")?;
        // The running Pods fill this quota, and so do their replacements.
        run(&kubectl, r#"patch quota team -p {"spec":{"hard":{"pods":"2"}}}"#)?;
        wait_until_asleep(&env, CLUSTER)?;
        delete_cluster(env)
    }
}

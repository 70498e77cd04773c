//! An idle cluster without nodes leaves the server's caches, and returns for a write, a timer or a request.

mod equivalence;
mod fixture;
mod markers;

use crate::ingress::{SITE_MANIFEST, expose_load_balancer};
use anyhow::{Context, Result, ensure};
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag, wait_until_asleep};
use e2e::{IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const FLAGS: [&str; 1] = ["--hibernate-after=1s"];
/// How late a CronJob may fire on a loaded machine. It is less than the intervals of the CronJobs.
const MAX_LATENESS: SignedDuration = SignedDuration::from_secs(10);

/// No node fits the Pod, so a wake ends with an error that names the cause, and needs no VM.
#[test]
fn a_request_wakes_a_cluster_that_is_asleep_and_hibernated() -> Result<()> {
    let ports = single_port_flag()?;
    let flags = [&FLAGS[..], &[LISTEN_FLAG, &ports, "--max-node-cpus=1"]].concat();
    let env = TestEnv::with_mode(Mode::ChildProcess, &flags)?;
    let kubectl = env.cluster("app", &[])?;
    kubectl.apply(&SITE_MANIFEST.replace("env:", "resources: {requests: {cpu: 2}}\n          env:"))?;
    expose_load_balancer(&kubectl, "public")?;
    let load_balancer = Site::of_service(&kubectl, "public")?;
    env.run(&["cluster", "update", "app", "--sleep-after=1s"])?;
    wait_until_asleep(&env, "app")?;
    wait_until_hibernated(&env, "app")?;
    let cluster = env.root_kubectl().get("cluster/app")?;
    Site::of_cluster(&cluster)?.expect("/", 503, "This site failed to start")?;

    wait_until_asleep(&env, "app")?;
    wait_until_hibernated(&env, "app")?;
    env.crash();
    env.start()?;
    let sleep_status = || anyhow::Ok(env.root_kubectl().get("cluster/app")?["status"]["sleep"].take());
    let before = sleep_status()?;
    let mut connection = None;
    until("the LoadBalancer's port", WAIT_TIMEOUT, || {
        connection = load_balancer.send("/").ok();
        Ok(connection.is_some())
    })?;
    until("the wake", WAIT_TIMEOUT, || Ok(sleep_status()? != before))?;
    drop(connection);
    env.teardown()
}

#[test]
fn the_list_of_apps_covers_hibernated_clusters_and_loads_none() -> Result<()> {
    let env = TestEnv::simulated(&FLAGS)?;
    let names = ["blog", "shop"];
    for name in names {
        // No node fits the Pod.
        let flags = ["--from=registry", "--port=80", "--architecture=arm64", "--no-wait"];
        env.run(&[&["deploy", IMAGE, "--name", name][..], &flags[..]].concat())?;
        env.run(&["cluster", "sleep", name])?;
    }
    env.run(&["cluster", "create", "empty"])?;
    let read_version = |name: &str| -> Result<Value> {
        wait_until_hibernated(&env, name)?;
        Ok(env.root_kubectl().get(&format!("cluster/{name}"))?["metadata"]["resourceVersion"].take())
    };
    let versions = [read_version("blog")?, read_version("shop")?];
    let list: Value = serde_json::from_str(&env.run(&["app", "list", "-o=json"])?)?;
    assert_eq!(list["warnings"], json!([]));
    for (index, name) in names.into_iter().enumerate() {
        let app = &list["apps"][index];
        ensure!(app["cluster"] == name && app["asleep"] == true && app["url"].is_string(), "{list}");
        assert_eq!(read_version(name)?, versions[index]);
    }

    // The next list reuses this one, except for a cluster that has changed.
    assert_eq!(serde_json::from_str::<Value>(&env.run(&["app", "list", "-o=json"])?)?, list);
    env.kubectl("blog")?.run_ok(&["delete", "deployment/blog", "--wait=false"])?;
    let after_deletion: Value = serde_json::from_str(&env.run(&["app", "list", "-o=json"])?)?;
    assert_eq!(after_deletion["apps"], json!([list["apps"][1]]));
    env.teardown()
}

fn is_hibernated(cluster: &Value) -> bool {
    let mut conditions = cluster["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Hibernated")
}

fn wait_until_hibernated(env: &TestEnv, cluster: &str) -> Result<()> {
    env.root_kubectl().until(&format!("cluster/{cluster}"), is_hibernated)
}

fn pod_template() -> Value {
    json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": IMAGE}]}})
}

/// Creates a CronJob whose Jobs are suspended, so that they start no node. Returns the time of its first run.
fn create_cron_job(kubectl: &Kubectl, interval_seconds: i64) -> Result<Timestamp> {
    let job = json!({"spec": {"suspend": true, "template": pod_template()}});
    let spec = json!({"schedule": format!("@every {interval_seconds}s"), "jobTemplate": job});
    let cron_job = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "tick"}, "spec": spec});
    kubectl.apply(&cron_job.to_string())?;
    Ok(creation_time(&kubectl.get("cronjob/tick")?)? + SignedDuration::from_secs(interval_seconds))
}

/// Waits for the first Job, using only reads, and checks that it was not late.
fn expect_job(kubectl: &Kubectl, due: Timestamp) -> Result<()> {
    until("a Job", WAIT_TIMEOUT, || Ok(!kubectl.names(&["jobs"])?.is_empty()))?;
    let created = creation_time(&kubectl.list(&["jobs"])?[0])?;
    ensure!(created <= due + MAX_LATENESS, "the Job was due at {due}, but was created at {created}");
    Ok(())
}

fn creation_time(object: &Value) -> Result<Timestamp> {
    Ok(object["metadata"]["creationTimestamp"].as_str().context("no creationTimestamp")?.parse()?)
}

mod long {
    use super::*;

    #[test]
    fn timers_fire_on_time_also_after_a_restart() -> Result<()> {
        let env = TestEnv::with_mode(Mode::ChildProcess, &FLAGS)?;
        let (first, second, third) =
            (env.cluster("first", &[])?, env.cluster("second", &[])?, env.cluster("third", &[])?);
        let first_due = create_cron_job(&first, 12)?;
        let second_due = create_cron_job(&second, 24)?;
        // A Job with zero completions finishes without a node.
        let spec = json!({"completions": 0, "ttlSecondsAfterFinished": 24, "template": pod_template()});
        third.apply(
            &json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "done"}, "spec": spec}).to_string(),
        )?;
        for cluster in ["first", "second", "third"] {
            wait_until_hibernated(&env, cluster)?;
        }
        expect_job(&first, first_due)?;

        env.crash();
        env.start()?;
        expect_job(&second, second_due.max(Timestamp::now()))?;
        until("the Job to expire", WAIT_TIMEOUT, || Ok(third.names(&["jobs"])?.is_empty()))?;
        env.teardown()
    }

    #[test]
    fn reads_leave_a_cluster_hibernated_and_writes_wake_it() -> Result<()> {
        let env = TestEnv::with_mode(Mode::ChildProcess, &FLAGS)?;
        let (kubectl, _) = (env.cluster("used", &[])?, env.cluster("empty", &[])?);
        kubectl.run_ok(&["create", "deployment", "web", "--image", IMAGE, "--replicas=0"])?;
        kubectl.run_ok(&["expose", "deployment/web", "--port=80"])?;
        until("the dependents", WAIT_TIMEOUT, || {
            Ok(kubectl.names(&["replicasets,endpoints,endpointslices", "--selector=app=web"])?.len() == 3)
        })?;
        wait_until_hibernated(&env, "used")?;
        ensure!(env.run(&["cluster", "get", "used"])?.contains("Hibernated=True"), "`cluster get` omits the condition");
        ensure!(!is_hibernated(&env.root_kubectl().get("cluster/empty")?), "an empty cluster hibernated");
        until("the metric", WAIT_TIMEOUT, || {
            let metrics = env.root_kubectl().output(&["get", "--raw", "/metrics"])?;
            Ok(metrics.contains(r#"socialweb_hibernation_clusters{phase="Hibernated"} 1"#))
        })?;

        env.crash();
        env.start()?;
        let dependents = || kubectl.names(&["replicasets,endpoints,endpointslices", "--selector=app=web"]);
        ensure!(dependents()?.len() == 3, "objects are missing: {:?}", dependents()?);
        wait_until_hibernated(&env, "used")?;
        kubectl.run_ok(&["delete", "deployment/web", "service/web"])?;
        until("the garbage collector", WAIT_TIMEOUT, || Ok(dependents()?.is_empty()))?;

        kubectl.run_ok(&["create", "configmap", "kept"])?;
        wait_until_hibernated(&env, "used")?;
        env.run(&["cluster", "delete", "used"])?;
        until("the deletion", WAIT_TIMEOUT, || Ok(env.root_kubectl().names(&["clusters"])?.len() == 1))?;
        env.teardown()
    }
}

//! Workloads on a real node: Jobs, CronJobs, DaemonSets, init containers, lifecycle hooks, probes and failures.

use crate::{FAST_SCALE_DOWN, test_env};
use anyhow::{Result, ensure};
use e2e::{TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::time::Instant;

const JOB_AND_PODS: &str = include_str!("manifests/tasks.yaml");
const FAILING_PODS: &str = include_str!("manifests/failing.yaml");
const BINARY_VALUES: &str = include_str!("manifests/binary_values.yaml");
const DAEMON_SET: &str = include_str!("manifests/agent.yaml");
const CRON_JOB: &str = include_str!("manifests/tick.yaml");
const OVERSIZED_POD: &str = include_str!("manifests/impossible.yaml");

fn clean_up(env: TestEnv, cluster: &str) -> Result<()> {
    env.wait_for_no_machines()?;
    env.run(&["cluster", "delete", cluster])?;
    env.teardown()
}

/// Returns one state, such as `waiting`, from the `state` or `lastState` field of a container's status.
fn container_state<'a>(pod: &'a Value, index: usize, field: &str, state: &str) -> &'a Value {
    &pod["status"]["containerStatuses"][index][field][state]
}

mod long {
    use super::*;

    #[test]
    fn container_failures_have_upstream_reasons() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("failing", FAST_SCALE_DOWN)?;
        kubectl.apply(FAILING_PODS)?;
        let is_waiting = |pod: &Value, reasons: &[&str]| {
            let reason = container_state(pod, 0, "state", "waiting")["reason"].as_str().unwrap_or_default();
            reasons.contains(&reason)
        };
        kubectl.until("pod/no-image", |pod| is_waiting(pod, &["ErrImagePull", "ImagePullBackOff"]))?;
        kubectl.until("pod/crashing", |pod| is_waiting(pod, &["CrashLoopBackOff"]))?;
        let previous_log = kubectl.output(&["logs", "crashing", "--previous"])?;
        ensure!(previous_log == "about to crash\n", "unexpected log of the previous container: {previous_log}");
        let crashing = kubectl.get("pod/crashing")?;
        ensure!(
            container_state(&crashing, 0, "lastState", "terminated")["exitCode"] == 3,
            "wrong exit code: {crashing}"
        );

        kubectl.until("pod/hungry", |pod| container_state(pod, 0, "state", "terminated")["reason"] == "OOMKilled")?;
        ensure!(
            container_state(&kubectl.get("pod/hungry")?, 0, "state", "terminated")["exitCode"] == 137,
            "expected SIGKILL"
        );

        kubectl
            .until("pod/unhealthy", |pod| pod["status"]["containerStatuses"][0]["restartCount"].as_u64() > Some(0))?;
        until("an Event for the failed probe", WAIT_TIMEOUT, || {
            Ok(kubectl
                .output(&["get", "events", "--field-selector", "reason=Unhealthy"])?
                .contains("Liveness probe failed"))
        })?;
        kubectl.wait(&["pod/probed"], "--for=condition=Ready")?;

        kubectl.apply(BINARY_VALUES)?;
        kubectl.wait(&["pod/binary-value"], "--for=condition=Ready")?;
        kubectl.until("pod/nul-value", |pod| {
            let message = container_state(pod, 0, "state", "waiting")["message"].as_str().unwrap_or_default();
            is_waiting(pod, &["CreateContainerConfigError"])
                && message.contains(r#"variable "nul" from key "nul" of Secret "values" contains a NUL byte"#)
        })?;

        kubectl.run_with(&["delete", "-f", "-", "--grace-period=1"], BINARY_VALUES)?.ok()?;
        kubectl.run_with(&["delete", "-f", "-", "--grace-period=1"], FAILING_PODS)?.ok()?;
        clean_up(env, "failing")
    }

    #[test]
    fn jobs_init_containers_and_hooks_run() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("tasks", FAST_SCALE_DOWN)?;
        kubectl.apply(JOB_AND_PODS)?;
        kubectl.wait(&["job/count"], "--for=condition=Complete")?;
        let job_log = kubectl.run(&["logs", "job/count"])?;
        ensure!(job_log.output == "1\n2\n3\n", "unexpected Job log: {job_log:?}");
        ensure!(kubectl.get("job/count")?["status"]["succeeded"] == 1, "expected one successful Pod");

        kubectl.wait(&["pod/steps"], "--for=jsonpath={.status.phase}=Succeeded")?;
        let log = kubectl.output(&["logs", "steps", "--all-containers"])?;
        ensure!(log.contains("first then second"), "init containers must run in order and share the emptyDir: {log}");
        let steps_pod = kubectl.get("pod/steps")?;
        ensure!(
            steps_pod["status"]["initContainerStatuses"][1]["state"]["terminated"]["exitCode"] == 0,
            "the second init container failed: {steps_pod}"
        );

        kubectl.wait(&["pod/hooks"], "--for=condition=Ready")?;
        ensure!(
            kubectl.output(&["exec", "hooks", "--", "cat", "/shared/begun"])? == "begun\n",
            "postStart did not run"
        );
        let logs = kubectl.stream(&["logs", "-f", "hooks"])?;
        logs.wait_for_output("started", WAIT_TIMEOUT)?;
        let deleted_at = Instant::now();
        kubectl.run_ok(&["delete", "pod", "hooks"])?;
        logs.wait_for_output("preStop ran first, then TERM", WAIT_TIMEOUT)?;
        ensure!(deleted_at.elapsed().as_secs() < 25, "termination used the whole grace period");

        kubectl.run_with(&["delete", "-f", "-", "--ignore-not-found"], JOB_AND_PODS)?.ok()?;
        until("the deletion of the Job's Pod", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.is_empty()))?;
        clean_up(env, "tasks")
    }

    #[test]
    fn daemon_sets_and_oversized_pods_need_no_node() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("sizes", FAST_SCALE_DOWN)?;
        kubectl.apply(DAEMON_SET)?;
        kubectl.run_ok(&["run", "sleeper", "--image=localhost/busybox:1", "--command", "--", "sleep", "1000"])?;
        kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
        kubectl.until("daemonset/agent", |daemon_set| daemon_set["status"]["numberReady"] == 1)?;

        kubectl.apply(OVERSIZED_POD)?;
        until("a FailedScheduling event", WAIT_TIMEOUT, || {
            let events = kubectl.output(&["get", "events", "--field-selector", "involvedObject.name=impossible"])?;
            Ok(events.contains("0/1 nodes are available: 1 Insufficient cpu"))
        })?;
        ensure!(kubectl.get("pod/impossible")?["status"]["phase"] == "Pending", "the Pod is not Pending");
        ensure!(env.machines()?.len() == 1, "a VM started for an oversized Pod");

        kubectl.run_ok(&["delete", "pod", "sleeper", "impossible", "--grace-period=1"])?;
        env.wait_for_no_machines()?;
        until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
        ensure!(kubectl.names(&["daemonsets"])? == ["daemonset.apps/agent"], "the DaemonSet was deleted");
        clean_up(env, "sizes")
    }

    #[test]
    fn a_cron_job_runs_jobs_and_releases_its_node() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        // An idle node is kept for five seconds, longer than the CronJob's four-second period.
        let kubectl = env.cluster("schedule", &["--hold", "5"])?;
        kubectl.apply(CRON_JOB)?;
        kubectl.until("cronjob/tick", |cron_job| cron_job["status"]["lastSuccessfulTime"].is_string())?;
        kubectl.run_ok(&["patch", "cronjob/tick", "--patch", "spec: {suspend: true}"])?;
        kubectl.run_ok(&["create", "job", "by-hand", "--from=cronjob/tick"])?;
        kubectl.wait(&["job/by-hand"], "--for=condition=Complete")?;
        ensure!(kubectl.output(&["logs", "job/by-hand"])? == "ticked\n", "unexpected Job log");
        let table = kubectl.output(&["get", "cronjobs"])?;
        ensure!(
            table.contains("@every 4s") && table.contains("Europe/Berlin") && table.contains("True"),
            "wrong CronJob columns: {table}"
        );
        // A CronJob without active Jobs does not keep a node running.
        env.wait_for_no_machines()?;
        let invalid = CRON_JOB.replace("@every 4s", "61 * * * *").replace("name: tick}", "name: tock}");
        let message = "spec.schedule: Invalid value: \"61 * * * *\": end of range (61) above maximum (59): 61";
        kubectl.run_with(&["create", "-f", "-"], invalid)?.expect_error(message)?;
        kubectl.run_ok(&["delete", "cronjob", "tick"])?;
        until("the deletion of the Jobs", WAIT_TIMEOUT, || Ok(kubectl.names(&["jobs"])?.is_empty()))?;
        clean_up(env, "schedule")
    }
}

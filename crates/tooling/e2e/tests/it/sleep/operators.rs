//! The work of an operator wakes its cluster, and a request does not wait for an operator. These tests need no VM.

mod extended;

use super::{CLUSTER, delete_cluster, start_cluster};
use crate::ingress::SITE_MANIFEST;
use anyhow::{Context, Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{IMAGE, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::thread;
use std::time::Duration;

const MEMOS_MANIFEST: &str = include_str!("../manifests/memos.yaml");
const KEEP_NODES_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: keep-nodes}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]}
  validations: [{expression: "!has(object.spec.unschedulable)"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: keep-nodes}
spec: {policyName: keep-nodes, validationActions: [Deny]}
"#;
/// The time in which a wake would have begun.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn install_memos(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(MEMOS_MANIFEST)?;
    kubectl.wait(&["crd/memos.example.test"], "--for=condition=Established")
}

pub(super) fn memo(name: &str, text: &str) -> String {
    json!({"apiVersion": "example.test/v1", "kind": "Memo", "metadata": {"name": name}, "spec": {"text": text}})
        .to_string()
}

fn describe(env: &TestEnv) -> Result<String> {
    env.run(&["cluster", "get", CLUSTER])
}

fn wait_for_description(env: &TestEnv, text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(describe(env)?.contains(text))).with_context(|| describe(env).unwrap_or_default())
}

pub(super) fn ensure_stays_asleep(env: &TestEnv) -> Result<()> {
    let since =
        || Ok::<_, anyhow::Error>(env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?["status"]["sleep"].take());
    let before = since()?;
    thread::sleep(QUIET_PERIOD);
    ensure!(before["phase"] == "Asleep" && since()? == before, "the cluster woke: {}", describe(env)?);
    Ok(())
}

/// Returns a client with the token of the operator's Pod, because a simulated Pod opens no connections.
fn as_operator(env: &TestEnv, kubectl: &Kubectl) -> Result<Kubectl> {
    let token =
        kubectl.output(&["create", "token", "default", "--bound-object-kind=Pod", "--bound-object-name=operator"])?;
    let mut config: Value =
        serde_json::from_str(&kubectl.output(&["config", "view", "--raw", "--minify", "-o=json"])?)?;
    config["users"][0]["user"] = json!({"token": token.trim()});
    let path = env.directory().join("operator.kubeconfig");
    std::fs::write(&path, config.to_string())?;
    Ok(kubectl.with_kubeconfig(path))
}

/// Starts two nodes with a DaemonSet whose Pods take `stop_seconds` to stop. Only the first node has another Pod, `kept`.
/// Returns its UID. The cluster must allow one Pod per node.
pub(crate) fn start_busy_and_empty_node(kubectl: &Kubectl, stop_seconds: u32) -> Result<Value> {
    let labels = json!({"app": "agent"});
    let container = json!({"name": "main", "image": IMAGE, "command": ["sh", "-c", "trap true TERM; while true; do sleep 1; done"]});
    let daemons = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
            "spec": {"terminationGracePeriodSeconds": stop_seconds, "containers": [container]}}}});
    kubectl.apply(&daemons.to_string())?;
    for name in ["kept", "deleted"] {
        kubectl.run_ok(&["run", name, "--image", IMAGE, "--command", "--", "sleep", "9999"])?;
    }
    kubectl.wait(&["pod/kept", "pod/deleted"], "--for=condition=Ready")?;
    kubectl.until("daemonset/agent", |daemons| daemons["status"]["numberReady"] == 2)?;
    kubectl.run_ok(&["delete", "pod/deleted"])?;
    Ok(kubectl.get("pod/kept")?["metadata"]["uid"].take())
}

mod long {
    use super::*;

    #[test]
    fn work_wakes_a_hibernated_cluster_which_sleeps_again_when_its_operator_is_done() -> Result<()> {
        let (env, kubectl, _) = start_cluster(Mode::InProcess, "--hibernate-after=1s")?;
        install_memos(&kubectl)?;
        kubectl.run_ok(&["run", "operator", "--image", IMAGE, "--command", "--", "sleep", "9999"])?;
        kubectl.wait(&["pod/operator"], "--for=condition=Ready")?;
        let operator = as_operator(&env, &kubectl)?;
        env.run(&["cluster", "update", CLUSTER, "--sleep-mode=suspend", "--sleep-after=1s"])?;
        wait_for_description(&env, "Hibernated=True")?;

        kubectl.apply(&memo("a", "one"))?;
        wait_for_description(&env, "waiting for an operator to handle Memo default/a")?;
        ensure!(describe(&env)?.contains("Its cause was a write to Memo default/a"), "{}", describe(&env)?);
        let patch = |client: &Kubectl, patch: Value| {
            client.run_ok(&["patch", "memo/a", "--type=merge", "-p", &patch.to_string()])
        };
        patch(&operator, json!({"metadata": {"finalizers": ["example.test/cleanup"]}}))?;
        thread::sleep(2 * QUIET_PERIOD);
        ensure!(describe(&env)?.contains("Asleep=False"), "a new finalizer has ended the wait");
        patch(&operator, json!({"status": {"text": "one"}}))?;
        wait_until_asleep(&env, CLUSTER)?;

        // None of these writes is work: the first changes nothing, and the server reconciles the kind of the second.
        kubectl.apply(&memo("a", "one"))?;
        let class = json!({"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshotClass",
            "metadata": {"name": "other"}, "driver": "example.test", "deletionPolicy": "Delete"});
        kubectl.apply(&class.to_string())?;
        kubectl.run_ok(&["create", "namespace", "team"])?;
        let held = json!({"apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "held", "namespace": "team", "finalizers": ["example.test/cleanup"]}});
        kubectl.apply(&held.to_string())?;
        kubectl.run_ok(&["delete", "memo/a", "--dry-run=server"])?;
        ensure_stays_asleep(&env)?;

        // The namespace controller deletes the object.
        kubectl.run_ok(&["delete", "namespace/team", "--wait=false"])?;
        wait_for_description(&env, "waiting for an operator to handle ConfigMap team/held")?;
        operator.run_ok(&[
            "patch",
            "-n=team",
            "configmap/held",
            "--type=merge",
            "-p",
            r#"{"metadata": {"finalizers": null}}"#,
        ])?;
        wait_until_asleep(&env, CLUSTER)?;

        env.run(&["cluster", "update", CLUSTER, "--sleep-wake-on-writes=false"])?;
        let deletion = kubectl.run(&["delete", "memo/a", "--wait=false"])?;
        ensure!(deletion.errors.contains("spec.sleep.wakeOnWrites is false"), "no warning: {}", deletion.errors);
        ensure_stays_asleep(&env)?;

        // The record of the work outlives the server.
        env.stop()?;
        env.start()?;
        ensure_stays_asleep(&env)?;
        env.run(&["cluster", "update", CLUSTER, "--reset=sleep-wake-on-writes"])?;
        wait_for_description(&env, "waiting for an operator to handle Memo default/a")?;

        // The cluster sleeps before the operator is done, and the user repeats the deletion.
        env.run(&["cluster", "sleep", CLUSTER])?;
        kubectl.run_ok(&["delete", "memo/a", "--wait=false"])?;
        wait_for_description(&env, "waiting for an operator to handle Memo default/a")?;
        patch(&operator, json!({"metadata": {"finalizers": null}}))?;
        wait_until_asleep(&env, CLUSTER)?;
        delete_cluster(env)
    }

    #[test]
    fn a_schedule_wakes_a_hibernated_cluster_and_requests_do_not_wait_for_an_exempt_workload() -> Result<()> {
        let (env, kubectl, site) = start_cluster(Mode::InProcess, "--hibernate-after=1s")?;
        kubectl.apply(SITE_MANIFEST)?;
        kubectl.run_ok(&["create", "namespace", "tools"])?;
        let backend = "{service: {name: site, port: {number: 80}}}";
        let rules =
            format!("rules: [{{http: {{paths: [{{path: /index.html, pathType: Exact, backend: {backend}}}]}}}}]");
        let slow_site = SITE_MANIFEST
            .replace(&format!("defaultBackend: {backend}"), &rules)
            .replace("httpd -f", "sleep 5; httpd -f")
            .replace("$VERSION", "2");
        let unready_site = slow_site.replace("sleep 5;", "sleep 9999;");
        kubectl.run_with(&["apply", "-n=tools", "-f-"], slow_site)?.ok()?;
        site.wait_for("/", 200, "version 1")?;
        site.wait_for("/index.html", 200, "version 2")?;

        let error =
            env.run(&["cluster", "update", CLUSTER, "--sleep-wake-schedule=daily"]).err().context("it is valid")?;
        ensure!(format!("{error:#}").contains("use a cron schedule such as"), "{error:#}");
        env.run(&["cluster", "sleep", CLUSTER])?;
        kubectl.run(&["top", "pods"])?.expect_error("the cluster is asleep")?;
        env.run(&["cluster", "update", CLUSTER, "--sleep-wake-schedule=@every 12s"])?;
        wait_for_description(
            &env,
            "Its cause was the wake schedule. Requests waited longest for Deployment tools/site",
        )?;
        env.run(&["cluster", "update", CLUSTER, "--reset=sleep-wake-schedule"])?;

        let mistyped = kubectl.run(&["annotate", "deployment/site", "socialweb.computer/wait-on-wake=False"])?;
        ensure!(mistyped.errors.contains(r#"must be "true" or "false""#), "no warning: {}", mistyped.errors);

        // A request waits for its own backend, although that is exempt.
        kubectl.run_ok(&["annotate", "namespace/tools", "socialweb.computer/wait-on-wake=false"])?;
        env.run(&["cluster", "sleep", CLUSTER])?;
        site.expect("/index.html", 200, "version 2")?;
        wait_for_description(&env, "Requests waited longest for Deployment default/site, which was ready after")?;

        // An exempt workload that is never ready delays no other request, and the wake does not claim to be over.
        let recreate = r#"{"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}"#;
        kubectl.run_ok(&["patch", "-n=tools", "deployment/site", "--patch", recreate])?;
        env.run(&["cluster", "sleep", CLUSTER])?;
        kubectl.run_with(&["apply", "-n=tools", "-f-"], unready_site)?.ok()?;
        site.expect("/", 200, "version 1")?;
        let description = describe(&env)?;
        ensure!(description.contains("(PartlyAwake) waiting for Deployment tools/site"), "{description}");
        delete_cluster(env)
    }

    #[test]
    fn a_suspension_releases_empty_nodes_and_the_commands_show_the_saved_one() -> Result<()> {
        let (env, kubectl, _) = start_cluster(Mode::InProcess, "--hold=1h")?;
        env.run(&["cluster", "update", CLUSTER, "--pods-per-node=1", "--sleep-mode=suspend"])?;
        let kept = start_busy_and_empty_node(&kubectl, 1)?;

        kubectl.apply(KEEP_NODES_POLICY)?;
        let nodes = kubectl.names(&["nodes"])?;
        let cordon = ["patch", &nodes[0], "--dry-run=server", "-p", r#"{"spec": {"unschedulable": true}}"#];
        until("the policy", WAIT_TIMEOUT, || Ok(kubectl.run(&cordon)?.errors.contains("keep-nodes")))?;
        let error = env.run(&["cluster", "sleep", CLUSTER]).err().context("the policy has no effect")?;
        ensure!(format!("{error:#}").contains("an empty node cannot be released"), "{error:#}");
        kubectl.run_ok(&["delete", "validatingadmissionpolicybinding/keep-nodes"])?;

        ensure!(env.run(&["cluster", "sleep", CLUSTER])?.contains("1 node is saved"), "{}", describe(&env)?);
        assert_eq!(kubectl.names(&["nodes"])?.len(), 1);
        ensure_stays_asleep(&env)?;

        ensure!(env.run(&["cluster", "list"])?.contains("1 node is saved"));
        ensure!(env.run(&["admin", "status"])?.contains("machines:  0\nsuspended: 1"));
        ensure!(env.root_kubectl().output(&["get", "--raw=/doctor"])?.contains("1 node(s) are saved on this host"));
        kubectl.run(&["top", "pods"])?.expect_error("the cluster's nodes are suspended")?;
        kubectl.run_ok(&["exec", "kept", "--", "true"])?;
        assert_eq!(kubectl.get("pod/kept")?["metadata"]["uid"], kept);
        delete_cluster(env)
    }

    #[test]
    fn repeating_a_deletion_that_waits_for_other_objects_wakes_the_cluster() -> Result<()> {
        let (env, kubectl, _) = start_cluster(Mode::InProcess, "--hold=1h")?;
        install_memos(&kubectl)?;
        kubectl.run_ok(&["create", "deployment", "operator", "--image", IMAGE, "--", "sleep", "9999"])?;
        kubectl.wait(&["deployment/operator"], "--for=condition=Available")?;
        kubectl.run_ok(&["create", "namespace", "team"])?;
        let held = json!({"apiVersion": "example.test/v1", "kind": "Memo", "spec": {"text": "held"},
            "metadata": {"name": "held", "namespace": "team", "finalizers": ["example.test/cleanup"]}});
        kubectl.apply(&held.to_string())?;
        kubectl.run_ok(&["delete", "-n=team", "memo/held", "--wait=false"])?;
        for (resource, cause) in [
            ("namespace/team", "Namespace team"),
            ("crd/memos.example.test", "CustomResourceDefinition memos.example.test"),
        ] {
            kubectl.run_ok(&["delete", resource, "--wait=false"])?;
            env.run(&["cluster", "sleep", CLUSTER])?;
            kubectl.run_ok(&["delete", resource, "--wait=false"])?;
            wait_for_description(&env, &format!("Its cause was a write to {cause}"))?;
        }
        delete_cluster(env)
    }
}

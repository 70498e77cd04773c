//! Optional Pod fields, node admission, in-place resize and usage statistics, on one node that the checks share.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const MANIFEST: &str = include_str!("manifests/pod_features.yaml");

fn container_status(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

fn shell(kubectl: &Kubectl, script: &str) -> Result<String> {
    kubectl.output(&["exec", "resized", "--", "sh", "-c", script])
}

/// The Pod's output arrives as its termination message.
fn check_optional_fields(kubectl: &Kubectl) -> Result<()> {
    kubectl.until("pod/fields", |pod| pod["status"]["phase"] == "Failed")?;
    let pod = kubectl.get("pod/fields")?;
    let expected = "cpus=2 greeting=hello\nlocalhost\naliased\nSeccomp:\t2\n/tools-bin/busybox\n/tools/bin/busybox\n\
                    touch: /tools/new: Read-only file system\n";
    ensure!(container_status(&pod)["state"]["terminated"]["message"] == expected, "{}", pod["status"]);
    Ok(())
}

/// Leaves the Pod `first` running, with half of the node's CPU.
fn check_admission(kubectl: &Kubectl, node: &str) -> Result<()> {
    for (name, host_port, cpu, phase, reason) in [
        ("first", 80, "500m", "Running", None),
        ("same-port", 80, "0", "Failed", Some("NodePorts")),
        ("too-large", 81, "500m", "Failed", Some("OutOfcpu")),
    ] {
        let container = json!({
            "name": "main", "image": IMAGE, "command": ["sleep", "1000"], "resources": {"requests": {"cpu": cpu}},
            "ports": [{"containerPort": 80, "hostPort": host_port}],
        });
        let spec = json!({"nodeName": node, "terminationGracePeriodSeconds": 1, "containers": [container]});
        kubectl
            .apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string())?;
        kubectl.until(&format!("pod/{name}"), |pod| {
            pod["status"]["phase"] == phase && pod["status"]["reason"].as_str() == reason
        })?;
    }
    Ok(())
}

fn resize(kubectl: &Kubectl, mut container: Value) -> Result<()> {
    container["name"] = "main".into();
    let patch = json!({"spec": {"containers": [container]}}).to_string();
    kubectl.run_ok(&["patch", "pod/resized", "--subresource=resize", "-p", &patch])
}

/// Waits until the node has seen the latest resize, and the Pod's resize conditions have exactly these reasons.
fn wait_for_resize_conditions(kubectl: &Kubectl, reasons: &[&str]) -> Result<Value> {
    kubectl.until("pod/resized", |pod| {
        let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        let resizing = conditions.filter(|condition| condition["type"].to_string().contains("PodResize"));
        pod["status"]["observedGeneration"] == pod["metadata"]["generation"]
            && resizing.map(|condition| &condition["reason"]).eq(reasons)
    })?;
    kubectl.get("pod/resized")
}

fn check_resize(kubectl: &Kubectl) -> Result<()> {
    let resources = |cpu| json!({"requests": {"cpu": cpu, "memory": "16Mi"}, "limits": {"cpu": cpu, "memory": "96Mi"}});
    for (cpu, reason) in [("2", "Infeasible"), ("800m", "Deferred")] {
        resize(kubectl, json!({"resources": resources(cpu)}))?;
        let pod = wait_for_resize_conditions(kubectl, &[reason])?;
        ensure!(container_status(&pod)["allocatedResources"]["cpu"] == "100m", "{}", pod["status"]);
    }
    kubectl.run_ok(&["delete", "pod/first"])?;
    let pod = wait_for_resize_conditions(kubectl, &[])?;
    let status = container_status(&pod);
    ensure!(status["resources"] == resources("800m") && status["allocatedResources"]["cpu"] == "800m", "{status}");
    ensure!(status["restartCount"] == 0, "{status}");
    for cgroup in ["/sys/fs/cgroup", &format!("/pods/pod{}", pod["metadata"]["uid"])] {
        let limits = shell(kubectl, &format!("cd {cgroup}; cat cpu.max cpu.weight memory.max"))?;
        ensure!(limits == "80000 100000\n32\n100663296\n", "{cgroup}: {limits}");
    }
    Ok(())
}

/// Leaves a file of 32 MiB in the Pod's shared memory.
fn check_usage(kubectl: &Kubectl, node: &str) -> Result<()> {
    shell(kubectl, "fallocate -l 33554432 /dev/shm/file; yes >/dev/null 2>&1 & echo $! > /tmp/pid")?;
    let mut summary = Value::Null;
    until("the usage of the busy container", WAIT_TIMEOUT, || {
        summary = kubectl.output(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/usage")])?.parse()?;
        let expected = [("cpuNanocores", 300_000_000..900_000_000), ("memoryWorkingSetBytes", 32 << 20..40 << 20)];
        Ok(expected.iter().all(|(field, range)| {
            let used = summary["pods"][0]["containers"][0]["usage"][field].as_u64();
            used.is_some_and(|used| range.contains(&used)) && summary["node"][field].as_u64() >= used
        }))
    })
    .context(summary)?;
    shell(kubectl, "kill $(cat /tmp/pid)").map(drop)
}

fn check_memory_decrease(kubectl: &Kubectl) -> Result<()> {
    resize(kubectl, json!({"resources": {"limits": {"memory": "24Mi"}}}))?;
    wait_for_resize_conditions(kubectl, &["Error"])?;
    shell(kubectl, "rm /dev/shm/file")?;
    let pod = wait_for_resize_conditions(kubectl, &[])?;
    ensure!(container_status(&pod)["restartCount"] == 0, "{}", pod["status"]);

    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    resize(kubectl, json!({"resizePolicy": policy, "resources": {"limits": {"memory": "20Mi"}}}))?;
    let pod = wait_for_resize_conditions(kubectl, &[])?;
    // The container exits with 42 on its custom stop signal.
    ensure!(container_status(&pod)["lastState"]["terminated"]["exitCode"] == 42, "{}", pod["status"]);
    ensure!(shell(kubectl, "cat /sys/fs/cgroup/memory.max")? == "20971520\n");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_node_admits_configures_resizes_and_measures_pods() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("features", &[])?;
        kubectl.apply(MANIFEST)?;
        let overrides = r#"--overrides={"spec": {"hostUsers": false}}"#;
        let confined = kubectl.run_with(&["run", "confined", "--image=localhost/busybox:1", overrides], "")?;
        ensure!(confined.errors.contains("false is not supported"), "no warning: {}", confined.errors);
        let refusal = "--for=jsonpath={.status.containerStatuses[0].state.waiting.reason}=CreateContainerConfigError";
        kubectl.wait(&["pod/confined"], refusal)?;
        kubectl.output(&["delete", "pod/confined"])?;
        kubectl.wait(&["pod/resized"], "--for=condition=Ready")?;
        let node = kubectl.output(&["get", "pod/resized", "-o=jsonpath={.spec.nodeName}"])?;
        check_optional_fields(&kubectl)?;
        check_admission(&kubectl, &node)?;
        check_resize(&kubectl)?;
        check_usage(&kubectl, &node)?;
        check_memory_decrease(&kubectl)?;
        env.run(&["cluster", "delete", "features"])?;
        env.teardown()
    }
}

//! The kubelet's log files, metrics and stats, as log collectors and scrapers read them.

use crate::{FAST_SCALE_DOWN, test_env};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, Streaming, WAIT_TIMEOUT, until};
use regex::Regex;
use serde_json::Value;
use std::process::Command;

const OBSERVED: &str = include_str!("manifests/observed.yaml");

fn check_log_files(kubectl: &Kubectl) -> Result<()> {
    let in_collector = |script: &str| kubectl.output(&["exec", "deployment/collector", "--", "sh", "-c", script]);
    let pod = kubectl.get("pod/failing")?;
    let status = &pod["status"]["containerStatuses"][0];
    ensure!(status["state"]["terminated"]["message"] == "first\nlast", "wrong termination message: {status}");
    ensure!(kubectl.output(&["logs", "failing"])? == "first\nlast", "the log differs from the container's output");

    let (_, id) = status["containerID"].as_str().and_then(|id| id.split_once("://")).context("no container ID")?;
    let uid = pod["metadata"]["uid"].as_str().context("no UID")?;
    let link = format!("/var/log/containers/failing_default_main-{id}.log");
    let found = in_collector(&format!("readlink {link}; cat {link}"))?;
    let expected =
        format!(r"^/var/log/pods/default_failing_{uid}/main/0.log\n\S+Z stdout F first\n\S+Z stdout P last\n$");
    ensure!(Regex::new(&expected)?.is_match(&found), "wrong link or content: {found}");

    kubectl.run_ok(&["delete", "pod/failing"])?;
    until("the removal of the Pod's logs", WAIT_TIMEOUT, || {
        Ok(!in_collector("ls /var/log/pods /var/log/containers")?.contains("failing"))
    })
}

fn check_node_proxy(kubectl: &Kubectl, node: &str) -> Result<()> {
    let get = |path: &str| kubectl.output(&["get", "--raw", &format!("/api/v1/nodes/{node}:10250/proxy/{path}")]);
    let main = r#"container="main""#;
    let positive_series: [(&str, &[(&str, &str)]); 5] = [
        ("metrics", &[("kubelet_running_pods", ""), ("kubelet_volume_stats_used_bytes", r#"claim="data""#)]),
        ("metrics/resource", &[("node_cpu_usage_seconds_total", ""), ("container_memory_working_set_bytes", main)]),
        ("metrics/slis", &[("kubernetes_healthcheck", r#"name="ping""#)]),
        ("metrics/probes", &[("prober_probe_total", "successful")]),
        (
            "metrics/cadvisor",
            &[
                ("container_cpu_usage_seconds_total", main),
                ("container_cpu_cfs_periods_total", main),
                ("container_spec_memory_limit_bytes", main),
                ("container_network_transmit_bytes_total", r#"pod="collector"#),
                ("container_network_receive_bytes_total", r#"image="pause""#),
                ("container_fs_reads_bytes_total", r#"device="/dev/vd"#),
                ("machine_memory_bytes", ""),
            ],
        ),
    ];
    for (path, expected) in positive_series {
        let text = get(path)?;
        for (name, label) in expected {
            let samples = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
            let mut values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            ensure!(values.any(|value| value > 0.0), "{path} has no positive {name} with {label}:\n{text}");
        }
    }
    let summary: Value = get("stats/summary")?.parse()?;
    let pod = &summary["pods"][0];
    ensure!(summary["node"]["nodeName"] == node && pod["cpu"]["usageNanoCores"].is_u64(), "wrong summary: {summary}");
    ensure!(pod["volume"][0]["pvcRef"]["name"] == "data", "the summary lacks the claim: {summary}");
    Ok(())
}

fn check_kubelet_port(kubectl: &Kubectl) -> Result<()> {
    let relay = kubectl.port_forward("deployment/collector", 8443)?;
    let token = kubectl.output(&["create", "token", "default"])?;
    for (path, token, expected) in [
        ("metrics/cadvisor", token.trim(), "container_memory_working_set_bytes{"),
        ("stats/summary", token.trim(), "Forbidden (user=system:serviceaccount:default:default"),
        ("metrics/cadvisor", "wrong", "Unauthorized"),
    ] {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--insecure", "--oauth2-bearer", token]);
        curl.arg(format!("https://127.0.0.1:{}/{path}", relay.port()));
        let (_, response) = Streaming::start(&mut curl)?.wait(WAIT_TIMEOUT)?;
        ensure!(response.contains(expected), "expected {expected:?} from {path}: {response}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn collectors_read_logs_and_metrics_and_the_cluster_still_sleeps() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("observed", FAST_SCALE_DOWN)?;
        kubectl.apply(OBSERVED)?;
        kubectl.wait(&["deployment/collector"], "--for=condition=Available")?;
        kubectl.until("pod/failing", |pod| pod["status"]["phase"] == "Failed")?;
        let node = kubectl.list(&["nodes"])?.pop().context("no node")?;
        ensure!(node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"] == 10250, "no kubelet port: {node}");
        let node = node["metadata"]["name"].as_str().context("no node name")?;

        check_log_files(&kubectl)?;
        check_node_proxy(&kubectl, node)?;
        check_kubelet_port(&kubectl)?;

        env.run(&["cluster", "update", "observed", "--sleep-after=2s"])?;
        until("zero nodes despite scrapes", WAIT_TIMEOUT, || {
            // The scrape fails while the node shuts down.
            kubectl.run(&[
                "get",
                "--raw",
                &format!("/api/v1/nodes/{node}:10250/proxy/metrics"),
                "--request-timeout=2s",
            ])?;
            Ok(kubectl.names(&["nodes"])?.is_empty())
        })?;
        env.wait_for_no_machines()?;
        env.teardown()
    }
}

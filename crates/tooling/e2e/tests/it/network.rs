//! Pod-to-Pod and Service traffic across nodes.

mod extended;

use crate::{FAST_SCALE_DOWN, test_env};
use anyhow::{Result, ensure};
use e2e::{WAIT_TIMEOUT, until};

/// Two Pods that do not fit on one node, a Service for the first, and a Service without endpoints.
const MANIFEST: &str = "
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: server
      image: 'localhost/busybox:1'
      command: [sh, -c, 'echo hello from server > /tmp/index.html; exec httpd -f -v -p 8080 -h /tmp']
      resources: {requests: {cpu: 600m}}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: client
      image: 'localhost/busybox:1'
      command: [sleep, '1000']
      resources: {requests: {cpu: 600m}}
---
apiVersion: v1
kind: Service
metadata: {name: server}
spec:
  selector: {app: server}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: no-endpoints}
spec:
  selector: {app: no-endpoints}
  ports: [{port: 80}]
";

mod long {
    use super::*;

    #[test]
    fn pods_on_two_nodes_reach_each_other() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("network", FAST_SCALE_DOWN)?;
        kubectl.apply(MANIFEST)?;
        kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
        let (server, client) = (kubectl.get("pod/server")?, kubectl.get("pod/client")?);
        ensure!(server["spec"]["nodeName"] != client["spec"]["nodeName"], "the Pods share a node");
        let node_info = |pod: &serde_json::Value, field: &str| {
            let node = kubectl.get(&format!("node/{}", pod["spec"]["nodeName"].as_str().unwrap_or_default()))?;
            Ok::<_, anyhow::Error>(node["status"]["nodeInfo"][field].clone())
        };
        for id in ["bootID", "machineID"] {
            ensure!(
                node_info(&server, id)? != node_info(&client, id)?,
                "the nodes have the same {id}: their RNGs were not reseeded"
            );
        }
        let pod_ip = |pod: &serde_json::Value| pod["status"]["podIP"].as_str().unwrap_or_default().to_owned();
        let run_in_client = |command: &str| kubectl.run(&["exec", "client", "--", "sh", "-c", command]);

        for host in [format!("{}:8080", pod_ip(&server)), "server".to_owned()] {
            // A node applies a new endpoint shortly after its Pod becomes Ready.
            until(&format!("the page from {host}"), WAIT_TIMEOUT, || {
                Ok(run_in_client(&format!("timeout 10 wget -q -O - http://{host}/"))?.output == "hello from server\n")
            })?;
        }
        until("the client's IP address in the log of both requests", WAIT_TIMEOUT, || {
            Ok(kubectl.output(&["logs", "server"])?.matches(&pod_ip(&client)).count() >= 2)
        })?;

        // The switch connects the nodes, and carries a packet of the large MTU whole.
        ensure!(env.helper_processes()?.iter().any(|name| name == "sw-switch"), "the cluster has no switch");
        let ping = format!("ping -c 1 -W 30 -s 14972 {} && cat /sys/class/net/eth0/mtu", pod_ip(&server));
        assert_eq!(run_in_client(&ping)?.ok()?.lines().last(), Some("15000"));

        // Connections to a Service without endpoints and to an unallocated ClusterIP are refused.
        for host in ["no-endpoints", "10.96.255.254"] {
            run_in_client(&format!("timeout 10 wget -q -O - http://{host}/"))?.expect_error("Connection refused")?;
        }

        kubectl.run_ok(&["delete", "pod", "server", "client"])?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "delete", "network"])?;
        env.teardown()
    }
}

//! Pods on different nodes of a cluster talk to each other.

use crate::stage;
use anyhow::{Result, ensure};

/// Two Pods that do not fit on one node, a Service for the first, and one for nobody.
const APART: &str = "
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {app: server}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: server
      image: 'localhost/busybox:1'
      command: [sh, -c, 'echo hello from afar > /tmp/index.html; exec httpd -f -v -p 8080 -h /tmp']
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
metadata: {name: nobody}
spec:
  selector: {app: nobody}
  ports: [{port: 80}]
";

#[test]
fn pods_on_two_nodes_reach_each_other() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("wide", &["--hold", "3"])?;
    kubectl.apply(APART)?;
    kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
    let (server, client) = (kubectl.get("pod/server")?, kubectl.get("pod/client")?);
    ensure!(server["spec"]["nodeName"] != client["spec"]["nodeName"], "each has a node of its own");
    let boot = |pod: &serde_json::Value| {
        let node = kubectl.get(&format!("node/{}", pod["spec"]["nodeName"].as_str().unwrap_or_default()))?;
        Ok::<_, anyhow::Error>(node["status"]["nodeInfo"]["bootID"].clone())
    };
    ensure!(boot(&server)? != boot(&client)?, "copies of one machine draw random numbers of their own");
    let address = |pod: &serde_json::Value| pod["status"]["podIP"].as_str().unwrap_or_default().to_owned();
    let inside = |command: &str| kubectl.run(&["exec", "client", "--", "sh", "-c", command]);

    for host in [format!("{}:8080", address(&server)), "server".to_owned()] {
        let said = inside(&format!("timeout 10 wget -q -O - http://{host}/"))?.ok()?;
        ensure!(said == "hello from afar\n", "the page of {host}: {said}");
    }
    let log = kubectl.output(&["logs", "server"])?;
    ensure!(log.matches(&address(&client)).count() >= 2, "the server sees who asks: {log}");

    // Without endpoints, and without a Service.
    for host in ["nobody", "10.96.255.254"] {
        inside(&format!("timeout 10 wget -q -O - http://{host}/"))?.refused("Connection refused")?;
    }

    kubectl.quiet(&["delete", "pod", "server", "client"])?;
    stage.no_machine()?;
    stage.run(&["cluster", "delete", "wide"])?;
    stage.strike()
}

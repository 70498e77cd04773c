//! A rented node whose kernel lacks `numgen`, conntrack's netlink interface and NBD, as some bidders' kernels do.

use super::foreign_bidder::ForeignBidder;
use super::{BOOT_TIMEOUT, POD_START_TIMEOUT, build_image, start_market};
use crate::images::{BUSYBOX_SCRIPT, create_layer};
use anyhow::{Context, Result, ensure};
use e2e::{Registry, WAIT_TIMEOUT, until};
use serde_json::json;

const MISSING_MODULES: [&str; 3] = ["nft_numgen", "nf_conntrack_netlink", "nbd"];

/// Two web servers that answer with their names, behind a Service with a TCP and a UDP port.
const WEB: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{name: http, port: 80}, {name: udp, port: 80, protocol: UDP}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - {name: web, image: IMAGE, command: [sh, -c, "echo $HOSTNAME > /index.html; exec busybox httpd -f -h /"]}
"#;

const POD_WITH_VOLUME: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: database}
spec:
  containers: [{name: main, image: IMAGE, volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
"#;

#[test]
fn node_serves_a_service_with_two_endpoints_and_gets_no_pod_with_a_volume() -> Result<()> {
    // Without NBD, the node pulls images itself.
    let registry = Registry::start_public()?;
    let registry_port: u16 = registry.address().rsplit(':').next().context("no port")?.parse()?;
    let address_from_node = format!("10.0.2.2:{registry_port}");
    let cloud_image = build_image()?.without_modules(&MISSING_MODULES);
    let market = start_market(&["--insecure-registry", &address_from_node])?;
    registry.push("busybox:1", &[&create_layer(&market.gateway.env, "base", BUSYBOX_SCRIPT)?], &json!({}))?;
    let with_image = |manifest: &str| manifest.replace("IMAGE", &format!("'{address_from_node}/busybox:1'"));
    let bidder = ForeignBidder::start(&market, cloud_image, &[registry_port])?;
    let kubectl = market.cluster("small", &[])?;

    kubectl.apply(&with_image(WEB))?;
    until("the node to join", BOOT_TIMEOUT, || Ok(bidder.console()?.contains("socialweb-node: ready")))?;
    let is_available = || Ok(kubectl.run(&["rollout", "status", "deployment/web", "--timeout=10s"])?.status.success());
    let started = until("the Pods to start", POD_START_TIMEOUT, is_available);
    println!("{}", kubectl.output(&["events"])?);
    started?;
    let true_conditions = "-o=jsonpath={.items[0].status.conditions[?(@.status==\"True\")].type}";
    let conditions = kubectl.output(&["get", "nodes", true_conditions])?;
    for condition in ["KernelLacksNBD", "KernelLacksConntrackNetlink", "Ready"] {
        ensure!(conditions.split(' ').any(|found| found.trim() == condition), "{condition} is not in {conditions}");
    }
    let count_backends = "for i in $(busybox seq 16); do busybox wget -qO- http://web; done | busybox sort -u";
    until("responses from both Pods", WAIT_TIMEOUT, || {
        let names = kubectl.run(&["exec", "deployment/web", "--", "sh", "-c", count_backends])?.output;
        Ok(names.lines().filter(|line| line.starts_with("web-")).count() == 2)
    })?;

    kubectl.apply(&with_image(POD_WITH_VOLUME))?;
    until("an auction without the bidder", WAIT_TIMEOUT, || {
        let events = kubectl.output(&["events"])?;
        Ok(events.contains("had a kernel that cannot attach volumes") && events.contains("nodes cannot attach volumes"))
    })?;
    assert_eq!(kubectl.output(&["get", "pod", "database", "-o=jsonpath={.spec.nodeName}"])?, "");
    assert_eq!(bidder.vm_count(), 1);
    Ok(())
}

//! Rents a node from a host (*bidder*) that boots an ordinary Debian cloud image, in which the real cloud-init installs
//! the agent. This takes several minutes, so only `cargo xtask e2e cloud-init` runs it.

mod foreign_bidder;
pub(crate) mod image;
mod small_kernel;

use crate::market_guest::PROBE_API_SERVER;
use anyhow::{Context, Result, ensure};
use e2e::gateway::block_on;
use e2e::market::{Launch, Market, MarketOptions};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use foreign_bidder::ForeignBidder;
use image::CloudImage;
use std::path::Path;
use std::time::Duration;

const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);
const POD_START_TIMEOUT: Duration = Duration::from_secs(300);

const ON_NETWORK_COLLECTION: &str = "com.publicdomainrelay.temp.compute.events.vm.onNetwork";

/// A web server with a memory limit and a persistent volume, behind a Service. It uses the node's DNS settings. The
/// container `admin` has access to the node's root file system.
const MANIFEST: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: site}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  dnsPolicy: Default
  containers:
    - name: web
      image: localhost/busybox:1
      command: [sh, -c, "echo hello | tee /site/index.html; sync; exec httpd -f -h /site"]
      resources: {limits: {memory: 32Mi}}
      volumeMounts: [{name: site, mountPath: /site}]
    - name: admin
      image: localhost/busybox:1
      command: [sleep, "3600"]
      securityContext: {privileged: true}
      volumeMounts: [{name: node, mountPath: /node}]
  volumes:
    - {name: site, persistentVolumeClaim: {claimName: site}}
    - {name: node, hostPath: {path: /}}
"#;

#[test]
fn debian_guest_joins_from_the_published_user_data_and_runs_a_pod() -> Result<()> {
    let image = build_image()?;
    let market = start_market(&[])?;
    let bidder = ForeignBidder::start(&market, image, &[])?;
    let kubectl = market.cluster("debian", &[])?;
    kubectl.apply(MANIFEST)?;
    until("a VM", WAIT_TIMEOUT, || Ok(bidder.vm_count() == 1))?;
    // Stop bidding, so that no second VM can replace this one.
    block_on(bidder.service.set_suspended(true))?;
    until("the node to join", BOOT_TIMEOUT, || {
        ensure!(bidder.vm_count() == 1, "the VM has stopped; its console output is above");
        Ok(bidder.console()?.contains("socialweb-node: ready"))
    })?;
    until("the node's address", WAIT_TIMEOUT, || Ok(!bidder.account.records(ON_NETWORK_COLLECTION)?.is_empty()))?;
    let is_ready = || Ok(kubectl.run(&["wait", "pod/web", "--for=condition=Ready"])?.status.success());
    let started = until("the Pod to start", POD_START_TIMEOUT, is_ready);
    println!("{}", kubectl.output(&["events"])?);
    started?;
    check_pod(&kubectl)?;
    check_node(&kubectl)?;

    // A restarted agent powers the VM off, which ends the rental. The command may lose its connection.
    let _ = run_on_node(&kubectl, "systemctl restart --no-block socialweb-node");
    until("the VM to power off", WAIT_TIMEOUT, || Ok(bidder.vm_count() == 0))?;
    let console = bidder.console()?;
    ensure!(console.contains("fatal: the agent was restarted"), "the agent did not explain its exit");
    ensure!(console.contains("reboot: Power down"), "the VM did not power itself off");
    until("the removal of the Node", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    market.teardown()
}

fn build_image() -> Result<CloudImage> {
    let cache_dir = std::env::var_os("E2E_CACHE").context("E2E_CACHE is not set: run `cargo xtask e2e cloud-init`")?;
    CloudImage::build(Path::new(&cache_dir))
}

/// Starts a market without bidders, whose gateway waits long enough for an emulated cloud image.
fn start_market(gateway_flags: &[&str]) -> Result<Market> {
    let join_timeout = format!("--market-join-timeout={}s", BOOT_TIMEOUT.as_secs());
    let gateway = Launch::with_flags(&[&[join_timeout.as_str()], gateway_flags].concat());
    Market::with_options(MarketOptions { gateway, ..MarketOptions::new(0) })
}

/// Checks logs, exec, the memory limit, DNS, Services and the volume.
fn check_pod(kubectl: &Kubectl) -> Result<()> {
    let exec = |script: &str| kubectl.run(&["exec", "web", "-c", "web", "--", "sh", "-c", script]);
    until("a response through the Service", WAIT_TIMEOUT, || {
        Ok(exec("wget -q -O - http://web.default.svc.cluster.local")?.output == "hello\n")
    })?;
    assert_eq!(kubectl.output(&["logs", "web", "-c", "web"])?.trim(), "hello");
    assert_eq!(exec("cat /sys/fs/cgroup/memory.max")?.ok()?.trim(), (32 << 20).to_string());
    until("API access", WAIT_TIMEOUT, || Ok(exec(PROBE_API_SERVER)?.status.success()))
}

/// Checks that cloud-init accepts the user data, and that the agent stays within its unit.
fn check_node(kubectl: &Kubectl) -> Result<()> {
    let validation = run_on_node(kubectl, "cloud-init schema --config-file /var/lib/cloud/instance/user-data.txt")?;
    ensure!(validation.contains("Valid"), "cloud-init rejects the user data: {validation}");
    let pod_cgroups = run_on_node(kubectl, "find /sys/fs/cgroup -name pods")?;
    assert_eq!(pod_cgroups.trim(), "/sys/fs/cgroup/system.slice/socialweb-node.service/pods");
    let chmod = run_on_node(kubectl, "chmod 755 /proc/$(systemctl show -P MainPID socialweb-node)/exe 2>&1 || true")?;
    ensure!(chmod.contains("Read-only file system"), "the running agent's executable is writable: {chmod}");
    Ok(())
}

/// Runs a shell script in the node's root file system.
fn run_on_node(kubectl: &Kubectl, script: &str) -> Result<String> {
    // systemctl needs both variables to work from a container.
    let script = format!("export SYSTEMD_IGNORE_CHROOT=1 SYSTEMCTL_FORCE_BUS=1; {script}");
    kubectl.output(&["exec", "web", "-c", "admin", "--", "chroot", "/node", "/bin/sh", "-c", &script])
}

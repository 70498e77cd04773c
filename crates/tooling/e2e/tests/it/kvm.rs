//! The installed services on a host with KVM, systemd and cgroup v2. Only `cargo xtask e2e kvm` runs these tests.

mod firecracker;
mod host;
mod vmm;

use crate::renting::create_pod;
use crate::systemd::service::{UNIT, move_to_server_cgroup, shell};
use crate::volumes;
use anyhow::{Context, Result, ensure};
use e2e::market::{Market, MarketOptions};
use e2e::service::ServiceHost;
use e2e::{Artifacts, IMAGE, Kubectl, WAIT_TIMEOUT, until};
use host::{link_kernels, run_on_kvm_host};
use serde_json::{Value, json};
use std::fs;
use std::process::Command;
use vmm::Vmm;

const CLUSTER: &str = "kvm";
const NODE_MEMORY_MIB: u64 = 384;
/// The memory that a guest uses and frees again.
const SCRATCH_MIB: u64 = 128;

#[test]
fn the_default_gateway_confines_its_nodes_and_keeps_them() -> Result<()> {
    run_on_kvm_host("kvm::the_default_gateway_confines_its_nodes_and_keeps_them", &[], |artifacts| {
        let host = ServiceHost::in_disposable_vm(artifacts.clone())?;
        install_gateway(&host, artifacts)?;
        upgrade_from_a_single_unit(&host)?;

        println!("starting two nodes");
        host.operate(&format!("cluster create {CLUSTER} --memory {NODE_MEMORY_MIB}Mi --sleep-mode suspend"))?;
        let kubectl = host.kubectl(CLUSTER)?;
        let url = start_pods(&kubectl)?;
        let script = format!("echo kept > /data/file; sync; wget -qO- {url}");
        ensure!(volumes::shell(&kubectl, "client", &script)?.contains("root"), "the other node does not respond");
        let vmms = expect_confined_nodes(&host)?;
        let status: Value = serde_json::from_str(&host.operate("admin status --output json")?)?;
        ensure!(status["acceleration"] == "kvm", "the status does not show KVM: {status}");
        expect_checks_pass(&host)?;
        expect_free_memory_to_return(&kubectl, &vmms)?;

        // A Pod that is not restarted shows that its node has kept running.
        let expect_pods = || -> Result<()> {
            let output = volumes::shell(&kubectl, "client", &format!("cat /data/file; wget -qO- {url}"))?;
            ensure!(output.starts_with("kept\nroot"), "the volume or the other node is lost: {output}");
            Ok(())
        };
        println!("restarting");
        shell(&format!("systemctl daemon-reload; systemctl restart {UNIT}"))?;
        ensure!(expect_confined_nodes(&host)? == vmms, "a restart has replaced a VM");
        expect_pods()?;
        println!("switching the release");
        host.run("service rollback")?.ok()?;
        ensure!(expect_confined_nodes(&host)? == vmms, "a switch of the release has replaced a VM");
        expect_pods()?;

        println!("suspending");
        suspend(&host)?;
        ensure!(vmms.iter().all(Vmm::is_removed), "a suspended node has kept its process or its cgroup");
        expect_pods()?;
        let resumed = expect_confined_nodes(&host)?;

        println!("uninstalling");
        host.run("service uninstall gateway --purge --kill-vms")?.ok()?;
        until("the end of the VMs", WAIT_TIMEOUT, || Ok(resumed.iter().all(Vmm::is_removed)))?;
        let remains = shell("find /etc /opt /run /var -name '*socialweb*'")?;
        ensure!(remains.is_empty(), "--purge has left: {remains}");
        Ok(())
    })
}

fn install_gateway(host: &ServiceHost, artifacts: &Artifacts) -> Result<()> {
    // The agent is beside the program, so the installation copies it.
    let flags = format!("--no-prepare --image {}", artifacts.image.display());
    let installed = host.json(&format!("service install gateway --no-backups {flags}"))?;
    println!("installed: {installed}");
    ensure!(installed["user"] == "socialweb-gateway" && installed["confinement"] == "dedicated-uid", "{installed}");
    link_kernels("gateway")
}

/// Restores the definition that release d549371 writes, and upgrades the service while it has a VM.
fn upgrade_from_a_single_unit(host: &ServiceHost) -> Result<()> {
    shell(&format!(
        "set -e; cd /etc/systemd/system; systemctl stop system-socialweb.slice; rm socialweb-computer-gateway-vms.service
         sed -i '/^Slice=/d; /^ExecStartPre=/d; s/ [^ ]*-vms.service//' {UNIT}
         systemctl daemon-reload; systemctl start {UNIT}"
    ))?;
    // This process stands for the VM.
    let mut bystander = Command::new("sleep").arg("3600").spawn()?;
    move_to_server_cgroup(bystander.id())?;
    let next = host.next_release()?;
    fs::copy(host.program().with_file_name("socialweb-node"), next.path.with_file_name("socialweb-node"))?;
    println!("{}", host.run(&next.upgrade())?.ok()?);
    ensure!(bystander.try_wait()?.is_none(), "the upgrade has killed a VM");
    bystander.kill()?;
    bystander.wait()?;
    Ok(())
}

/// Starts the Pod `client` with a volume, and a web server on another node. Returns a URL of that server.
fn start_pods(kubectl: &Kubectl) -> Result<String> {
    let mut client = volumes::pod("client", "data");
    client["spec"]["volumes"] =
        json!([client["spec"]["volumes"][0], {"name": "ram", "emptyDir": {"medium": "Memory"}}]);
    client["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}, {"name": "ram", "mountPath": "/ram"}]);
    let mut server = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "server"}, "spec": {
        "restartPolicy": "Never",
        "containers": [{"name": "main", "image": IMAGE, "command": ["httpd", "-f", "-h", "/etc"]}]}});
    for pod in [&mut client, &mut server] {
        // A node has room for only one such Pod.
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "600m"}});
    }
    let items = [volumes::claim("data", "32Mi"), client, server];
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    kubectl.wait(&["pods", "--all"], "--for=condition=Ready")?;
    let address = kubectl.output(&["get", "pod/server", "-o=jsonpath={.status.podIP}"])?;
    Ok(format!("http://{address}/passwd"))
}

/// Checks the confinement of both nodes, and returns their VMMs.
fn expect_confined_nodes(host: &ServiceHost) -> Result<Vec<Vmm>> {
    let vmms = Vmm::list(host, "gateway")?;
    ensure!(vmms.len() == 2 && vmms[0].uid != vmms[1].uid, "expected two VMs with different uids: {vmms:?}");
    vmms.iter().try_for_each(|vmm| vmm.expect_confined("gateway", NODE_MEMORY_MIB))?;
    Ok(vmms)
}

fn expect_checks_pass(host: &ServiceHost) -> Result<()> {
    let report: Value = serde_json::from_str(&host.run("doctor --output json")?.output)?;
    let findings = report["findings"].as_array().context("`doctor` has no findings")?;
    for check in ["kvm", "qemu", "isolation", "cgroup-limits"] {
        let finding = findings.iter().find(|finding| finding["check"] == check);
        ensure!(finding.is_some_and(|finding| finding["severity"] == "ok"), "{check}: {finding:?}");
    }
    host.run("service audit")?.ok().map(drop)
}

fn expect_free_memory_to_return(kubectl: &Kubectl, vmms: &[Vmm]) -> Result<()> {
    let used_mib = || vmms.iter().map(Vmm::memory_mib).sum::<Result<u64>>();
    volumes::shell(kubectl, "client", &format!("dd if=/dev/zero of=/ram/file bs=1M count={SCRATCH_MIB}"))?;
    let peak_mib = used_mib()?;
    volumes::shell(kubectl, "client", "rm /ram/file")?;
    until("the guest to return its free memory", WAIT_TIMEOUT, || Ok(used_mib()? + SCRATCH_MIB / 2 < peak_mib))?;
    println!("the VMs' memory fell from {peak_mib} MiB to {} MiB", used_mib()?);
    Ok(())
}

fn suspend(host: &ServiceHost) -> Result<()> {
    let mut result = Ok(String::new());
    // The server may not have noticed yet that the last stream has ended.
    until("the end of all traffic", WAIT_TIMEOUT, || {
        result = host.operate(&format!("cluster sleep {CLUSTER}"));
        Ok(!result.as_ref().is_err_and(|error| format!("{error:#}").contains("is open")))
    })?;
    let output = result?;
    ensure!(output.contains("MiB of memory"), "the nodes were not saved: {output}");
    Ok(())
}

#[test]
fn the_default_bidder_confines_a_rented_node_and_keeps_it() -> Result<()> {
    run_on_kvm_host("kvm::the_default_bidder_confines_a_rented_node_and_keeps_it", &[], |artifacts| {
        let market = Market::with_options(MarketOptions::new(0))?;
        let host = ServiceHost::in_disposable_vm(artifacts.clone())?;
        install_bidder(&host, &market, "")?;

        println!("renting a node");
        let kubectl = market.cluster(CLUSTER, &[&format!("--memory={NODE_MEMORY_MIB}Mi")])?;
        create_pod(&kubectl)?;
        kubectl.wait(&["pod/sleeper"], "--for=condition=Ready")?;
        let vmms = Vmm::list(&host, "bidder")?;
        ensure!(vmms.len() == 1, "expected one VM: {vmms:?}");
        vmms[0].expect_confined("bidder", NODE_MEMORY_MIB)?;

        println!("restarting");
        shell("systemctl restart socialweb-computer-bidder")?;
        ensure!(Vmm::list(&host, "bidder")? == vmms, "a restart has replaced the VM");
        let clock_source = "cat /sys/devices/system/clocksource/clocksource0/available_clocksource";
        ensure!(volumes::shell(&kubectl, "sleeper", clock_source)?.contains("kvm-clock"), "the guest has no KVM");

        println!("releasing the node");
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        until("the end of the VM", WAIT_TIMEOUT, || Ok(vmms[0].is_removed()))?;
        market.teardown()
    })
}

/// `settings` has further lines of the configuration file.
fn install_bidder(host: &ServiceHost, market: &Market, settings: &str) -> Result<()> {
    let (network, account) = (&market.network, market.network.account("bidder1.test")?);
    market.tenant.vouch_for(&account.did)?;
    account.vouch_for(&market.tenant.did)?;
    let config = format!(
        "cpus = 2\nmemory = '1Gi'\ndisk = '40Gi'\nno-prepare = true\nacceleration = 'kvm'\naccount = '{}'\n\
         password-file = '{}'\nlink-relay = '{}'\nplc-url = '{}'\nhandle-resolver = '{}'\nmarket-relay = '{}'\n\
         atproto-allow-network = ['127.0.0.1/32', '::1/128']\n{settings}",
        account.handle,
        host.write("password", e2e::gateway::PASSWORD)?,
        market.relay.url,
        network.local.plc_url(),
        network.pds_url(),
        network.local.relay_url(),
    );
    let installed = host.json(&format!("service install bidder --config-file {}", host.write("a.toml", &config)?))?;
    println!("installed: {installed}");
    link_kernels("bidder")?;
    network.wait_for_offering(&account.did)
}

#[test]
fn a_delegated_unit_of_the_operator_gets_limits_unless_its_vms_survive_it() -> Result<()> {
    let name = "kvm::a_delegated_unit_of_the_operator_gets_limits_unless_its_vms_survive_it";
    run_on_kvm_host(name, &[], |artifacts| {
        shell("useradd --create-home --groups kvm operator1")?;
        let program = artifacts.program.display();
        let cgroup_finding = |properties: &str| -> Result<Value> {
            // The host has no source for the kernel, which is an error.
            let line = format!("systemd-run --quiet --pipe --uid operator1 {properties} {program} host check -o json");
            let findings: Vec<Value> = serde_json::from_str(&shell(&format!("{line} || true"))?)?;
            findings.into_iter().find(|finding| finding["name"] == "cgroup limits").context("no such finding")
        };
        for (properties, severity, detail) in [
            ("", "warning", "cannot create cgroups"),
            ("-p 'Delegate=memory pids'", "warning", "controller cpu"),
            ("-p Delegate=yes", "ok", "memory, cpu, pids"),
            ("-p Delegate=yes -p KillMode=process", "warning", "cannot create cgroups"),
            ("-p Delegate=yes -p KillMode=process -p DelegateSubgroup=server", "ok", "memory, cpu, pids"),
        ] {
            let finding = cgroup_finding(properties)?;
            ensure!(finding["severity"] == severity && finding.to_string().contains(detail), "{properties}: {finding}");
        }
        Ok(())
    })
}

//! Firecracker as a bidder's VMM. Only `cargo xtask e2e firecracker` runs these tests.

mod nodes;
mod vms;

use super::host::{FILES_DIR, run_on_kvm_host};
use super::vmm::Vmm;
use super::{CLUSTER, NODE_MEMORY_MIB, install_bidder};
use crate::systemd::service::shell;
use crate::volumes;
use anyhow::{Context, Result, ensure};
use e2e::market::{MarketOptions, Network};
use e2e::rental::{IMAGE_VARIABLE, RentalEnv, cache_dir, guest_image, timeout};
use e2e::service::ServiceHost;
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use serde_json::json;
use std::path::{Path, PathBuf};
use test_artifacts::FIRECRACKER_VARIABLE;

const VM_NAME: &str = "plain";

fn program() -> Result<PathBuf> {
    let path = std::env::var_os(FIRECRACKER_VARIABLE);
    Ok(path.with_context(|| format!("set {FIRECRACKER_VARIABLE} to the absolute path of Firecracker"))?.into())
}

/// Like [`run_on_kvm_host`], on a host that also has Firecracker, the guest image and the nodes' kernel.
fn run_with_firecracker(
    test_name: &str,
    files: &[(&str, &Path)],
    test: impl FnOnce(&Artifacts) -> Result<()>,
) -> Result<()> {
    let (program, image) = (program()?, guest_image()?);
    let files = [&[(FIRECRACKER_VARIABLE, program.as_path()), (IMAGE_VARIABLE, image.as_path())], files].concat();
    run_on_kvm_host(&format!("kvm::firecracker::{test_name}"), &files, |artifacts| {
        shell(&format!("mkdir -p {0} && ln -sfn {FILES_DIR}/kernels {0}/kernels", cache_dir()?.display()))?;
        test(artifacts)
    })
}

#[test]
fn the_default_bidder_rents_out_a_node_and_a_plain_vm() -> Result<()> {
    run_with_firecracker("the_default_bidder_rents_out_a_node_and_a_plain_vm", &[], |artifacts| {
        let env = RentalEnv::on_market(Network::local()?, MarketOptions::new(0))?;
        let market = env.market()?;
        let host = ServiceHost::in_disposable_vm(artifacts.clone())?;
        let (program, image) = (program()?, guest_image()?);
        let settings = format!(
            "vmm = 'firecracker'\nfirecracker = '{}'\nguest-image = '{}'\n",
            program.display(),
            image.display()
        );
        install_bidder(&host, market, &settings)?;

        println!("renting a node");
        let kubectl = market.cluster(CLUSTER, &[&format!("--memory={NODE_MEMORY_MIB}Mi")])?;
        let items = [volumes::claim("data", "32Mi"), volumes::pod("writer", "data")];
        kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
        kubectl.wait(&["pod/writer"], "--for=condition=Ready")?;
        volumes::shell(&kubectl, "writer", "echo kept > /data/file; sync")?;

        println!("renting a plain VM");
        env.rent(json!({"name": VM_NAME, "cpus": 1, "memory": format!("{NODE_MEMORY_MIB}Mi"), "disk": "1Gi"}))?;
        let boot_id = env.ssh(VM_NAME, "echo kept > /root/file; cat /proc/sys/kernel/random/boot_id")?.ok()?;
        let vmms = expect_confined(&host)?;

        println!("restarting the bidder");
        shell("systemctl restart socialweb-computer-bidder")?;
        ensure!(expect_confined(&host)? == vmms, "a restart has replaced a VM");
        assert_eq!(volumes::shell(&kubectl, "writer", "cat /data/file")?.trim(), "kept");

        println!("rebooting the plain VM");
        // The connection may end before the command does.
        env.ssh(VM_NAME, "reboot")?;
        until("the VM to boot again", timeout(), || {
            let output = env.ssh(VM_NAME, "cat /root/file /proc/sys/kernel/random/boot_id")?.ok();
            Ok(output.is_ok_and(|output| output.starts_with("kept\n") && !output.contains(boot_id.trim())))
        })?;
        let vmms = expect_confined(&host)?;

        println!("releasing both");
        env.release(VM_NAME)?;
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        until("the end of the VMs", WAIT_TIMEOUT, || Ok(vmms.iter().all(Vmm::is_removed)))?;
        env.teardown()
    })
}

/// Checks that both VMs are confined Firecracker processes, and returns them.
fn expect_confined(host: &ServiceHost) -> Result<Vec<Vmm>> {
    let vmms = Vmm::list(host, "bidder")?;
    ensure!(vmms.len() == 2 && vmms[0].uid != vmms[1].uid, "expected two VMs with different uids: {vmms:?}");
    for vmm in &vmms {
        vmm.expect_confined("bidder", NODE_MEMORY_MIB)?;
        ensure!(vmm.executable()? == program()?, "Firecracker does not run {vmm:?}");
    }
    Ok(vmms)
}

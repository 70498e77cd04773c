//! Tests of a guest's devices, secrets and cleanup.
//!
//! The VMs run a test agent that prints its findings on the console as `test:` lines. The second argument of
//! `host::request` selects its scenario. `join.img` is the drive with the secret token for joining a cluster, and the
//! provider must delete it once the node is ready or has joined.

use crate::host::{self, JOIN_TOKEN};
use compute_api::NodeProvider;
use microvm::{Extra, HostProvider, Severity, Standalone, SuspensionError, check_host};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use test_support::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn a_joined_machine_keeps_no_secret() {
    let dir = host::StateDir::new();
    let provider = HostProvider::open(host::options(dir.path())).await.unwrap();
    let machine = host::id("joins");
    provider.provision(&host::request(&machine, "ready"), &Default::default()).await.unwrap();
    provider.joined(&machine).await;
    assert!(!dir.path().join("machines/joins/join.img").exists());
    provider.joined(&machine).await;
    provider.joined(&host::id("unknown")).await;
    provider.release(&machine).await.unwrap();
    eventually("no process", || async {
        if host::vmm_pids(dir.path()).is_empty() { Ok(()) } else { Err(host::vmm_pids(dir.path())) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_state_outlasts_a_resume_whose_network_fails() {
    let dir = host::StateDir::new();
    let provider = HostProvider::open(host::emulated_options(dir.path())).await.unwrap();
    let machine = host::id("sleeps");
    provider.provision(&host::request(&machine, "ready"), &Default::default()).await.unwrap();
    host::wait_until_running(&provider, &machine).await;
    provider.suspend(&machine, 0).await.unwrap();

    let pod_cidr = dir.path().join("machines/sleeps/pod-cidr");
    let valid_content = fs::read(&pod_cidr).unwrap();
    fs::write(&pod_cidr, "invalid").unwrap();
    assert!(matches!(provider.resume(&machine).await, Err(SuspensionError::Failed(_))));
    assert!(provider.is_suspended(&machine));
    assert!(host::vmm_pids(dir.path()).is_empty());

    fs::write(&pod_cidr, valid_content).unwrap();
    provider.resume(&machine).await.unwrap();
    host::wait_until_running(&provider, &machine).await;
    provider.release(&machine).await.unwrap();
}

#[test]
fn standalone_vm_boots_a_custom_initramfs() {
    let dir = host::StateDir::new();
    let root = dir.path().join("root");
    fs::write(&root, "").unwrap();
    let agent = Extra { path: "init", mode: 0o755, content: fs::read(host::agent_binary()).unwrap() };
    let machine = Standalone { root: &root, extras: &[agent], cpus: 1, memory_mib: 192 };
    let output = machine.boot(&host::cache_dir()).unwrap().wait_with_output().unwrap();
    let console = String::from_utf8_lossy(&output.stdout);
    // The agent's second mount point is missing, so it panics and the VM exits.
    assert!(console.contains("mount: No such file or directory"), "{console}");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_guest_finds_its_drives_modules_and_network() {
        let dir = host::StateDir::new();
        let state_dir = dir.path().join("state, with comma");
        let image = dir.path().join("image.tar");
        fs::write(&image, "hello image!").unwrap();
        let mut options = host::emulated_options(&state_dir);
        options.default_disk_mib = 8;
        options.image_archives = vec![image];
        let provider = HostProvider::open(options.clone()).await.unwrap();
        provider.prepare(host::MACHINE_SIZE).await.unwrap();
        let findings = check_host(&options);
        assert!(findings.iter().all(|finding| finding.severity != Severity::Error), "{findings:?}");

        let machine = host::id("one");
        provider.provision(&host::request(&machine, "modules"), &Default::default()).await.unwrap();
        let machine_dir = state_dir.join("machines/one");
        let join_drive = machine_dir.join("join.img");
        if let Ok(metadata) = fs::metadata(&join_drive) {
            assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        }
        let [pid] = host::vmm_pids(&machine_dir)[..] else { panic!("one machine is one process") };
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap();
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap();
        for bytes in [arguments, environment] {
            assert!(!bytes.windows(JOIN_TOKEN.len()).any(|window| window == JOIN_TOKEN.as_bytes()));
        }
        host::wait_until_running(&provider, &machine).await;
        let console = fs::read_to_string(provider.console(&machine).unwrap()).unwrap();
        for line in [
            r#"test: drives {"cidata": "vda", "image0": "vdc", "join": "vdb", "modules": "vde", "state": "vdd"}"#,
            "test: network true",
            "test: header \"#socialweb-node\"",
            "test: restored from a snapshot true",
            "test: join drive holds JSON true",
            "test: image \"hello image!\"",
            "test: loaded nft-filter",
        ] {
            assert!(console.contains(line), "{line} in {console}");
        }
        assert!(!console.contains(JOIN_TOKEN));
        assert!(!join_drive.exists(), "the secret should be gone once the machine is ready");
        provider.joined(&machine).await;
        for entry in fs::read_dir(&machine_dir).unwrap() {
            let path = entry.unwrap().path();
            // `disks` has only links to the kernel and the images, which all machines share.
            if path.ends_with("monitor.sock") || path.ends_with("disks") {
                continue;
            }
            let content = fs::read(&path).unwrap();
            assert!(
                !content.windows(JOIN_TOKEN.len()).any(|window| window == JOIN_TOKEN.as_bytes()),
                "{}",
                path.display()
            );
        }
        provider.release(&machine).await.unwrap();
        assert!(!machine_dir.exists());
        assert!(provider.timings(&machine).is_none() && provider.console(&machine).is_none());
    }
}

//! Tests that the provider reports the cause when a VM dies (is *lost*) or cannot be started.
//!
//! The second argument of `host::request` tells the test guest what to do: report that it is `ready`, report a `fatal`
//! error, or cause a kernel `panic`. A cluster's *network process* is an extra QEMU, run with `-M none`, that acts as
//! the switch for its VMs.

use crate::host;
use compute_api::{NodeProvider, NodeRequest, ProvisionError};
use microvm::{Error, HostOptions, HostProvider};
use std::fs;
use std::path::Path;

#[tokio::test(flavor = "multi_thread")]
async fn lost_guest_reports_its_fatal_error() {
    let dir = host::StateDir::new();
    let provider = HostProvider::open(host::options(dir.path())).await.unwrap();
    let (fatal, panic) = (host::id("fatal"), host::id("panic"));
    provider.provision(&host::request(&fatal, "fatal"), &Default::default()).await.unwrap();
    provider.provision(&host::request(&panic, "panic"), &Default::default()).await.unwrap();
    assert_eq!(host::wait_until_lost(&provider, &fatal).await, "socialweb-node: fatal: told to fail");
    let message = host::wait_until_lost(&provider, &panic).await;
    assert!(message.starts_with("Kernel panic - not syncing: Attempted to kill init!"), "{message}");

    drop(provider);
    let provider = HostProvider::open(host::options(dir.path())).await.unwrap();
    assert_eq!(
        host::wait_until_lost(&provider, &fatal).await,
        "socialweb-node: fatal: told to fail",
        "the reason should be persisted"
    );
    assert_eq!(host::wait_until_lost(&provider, &panic).await, message);
    for id in [fatal, panic] {
        provider.release(&id).await.unwrap();
    }
    assert!(host::vmm_pids(dir.path()).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn early_qemu_exit_reports_its_stderr() {
    let dir = host::StateDir::new();
    let machine = host::id("one");
    let broken_qemu = dir.path().join("broken-qemu");
    let pass_through_network_process = r#"case "$*" in *"-M none"*) exec qemu-system-x86_64 "$@";; esac"#;
    fs::write(
        &broken_qemu,
        format!("#!/bin/sh\n{pass_through_network_process}\necho 'qemu: no such machine' >&2\nexit 1\n"),
    )
    .unwrap();
    fs::set_permissions(&broken_qemu, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let options = HostOptions { qemu: broken_qemu, ..host::emulated_options(dir.path()) };
    let provider = HostProvider::open(options).await.unwrap();
    provider.provision(&host::request(&machine, "ready"), &Default::default()).await.unwrap();
    let reason = host::wait_until_lost(&provider, &machine).await;
    assert_eq!(reason, "its QEMU exited with code 1: qemu: no such machine");
    provider.release(&machine).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_is_lost_with_its_network_process_and_the_next_gets_a_new_one() {
    let dir = host::StateDir::new();
    let provider = HostProvider::open(host::options(dir.path())).await.unwrap();
    let (first, second) = (host::id("first"), host::id("second"));
    provider.provision(&host::request(&first, "ready"), &Default::default()).await.unwrap();
    let [network_pid] = host::pids_logging_to(&dir.path().join("networks"))[..] else { panic!("one network process") };
    host::kill(network_pid);
    assert_eq!(host::wait_until_lost(&provider, &first).await, "the network process of its cluster has exited");
    provider.provision(&host::request(&second, "ready"), &Default::default()).await.unwrap();
    provider.release(&first).await.unwrap();
    host::wait_until_running(&provider, &second).await;
}

/// Provisions a request that `configure` has edited, checks that no machine remains, and returns the error.
async fn provision_error(options: HostOptions, configure: impl Fn(&mut NodeRequest)) -> ProvisionError {
    let provider = HostProvider::open(options).await.unwrap();
    let machine = host::id("refused");
    let mut request = host::request(&machine, "ready");
    configure(&mut request);
    let error = provider.provision(&request, &Default::default()).await.unwrap_err();
    assert_eq!(provider.list().await.unwrap(), [], "no machine should be left");
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn provision_errors_name_the_cause() {
    let dir = host::StateDir::new();
    let unchanged = |_: &mut NodeRequest| {};
    let options = |configure: &dyn Fn(&mut HostOptions)| {
        let mut options = host::options(dir.path());
        configure(&mut options);
        options
    };
    let assert_error = |error: ProvisionError, expect_declined: bool, message: &str| {
        assert_eq!(matches!(error, ProvisionError::Declined(_)), expect_declined, "{error}");
        assert!(error.to_string().contains(message), "{error}");
    };
    assert_error(
        provision_error(options(&|options| options.min_free_state_mib = u64::MAX), unchanged).await,
        false,
        "MiB free",
    );
    assert_error(
        provision_error(options(&|options| options.memory_reserve_mib = 1 << 40), unchanged).await,
        true,
        "MiB of memory",
    );
    assert_error(provision_error(options(&|options| options.max_machines = 0), unchanged).await, true, "its limit");
    assert_error(
        provision_error(options(&|options| options.agent_binary = "/absent".into()), unchanged).await,
        false,
        "No such file",
    );
    let dynamic_executable = std::env::current_exe().unwrap();
    let with_dynamic = options(&|options| options.agent_binary = dynamic_executable.clone());
    assert_error(provision_error(with_dynamic, unchanged).await, false, "linked dynamically");
    let no_qemu = options(&|options| options.qemu = "/absent/qemu".into());
    assert_error(provision_error(no_qemu, unchanged).await, false, "is it installed?");
    let no_image = options(&|options| options.image_archives = vec!["/absent.tar".into()]);
    assert_error(provision_error(no_image, unchanged).await, false, "/absent.tar");
    assert_error(provision_error(options(&|_| {}), |request| request.cpus = 0).await, false, "CPUs");
    assert_error(provision_error(options(&|_| {}), |request| request.memory_mib = 1).await, false, "memory");
    assert_error(
        provision_error(options(&|_| {}), |request| request.id = host::id("../up")).await,
        false,
        "not a valid machine ID",
    );
    let set_malformed_secret = |request: &mut NodeRequest| request.join_secret = compute_api::Secret::new("s3cret");
    let error = provision_error(options(&|_| {}), set_malformed_secret).await;
    assert!(!error.to_string().contains("s3cret"));
    assert_error(error, false, "join secret");
}

/// Copies a prepared cache.
async fn copy_cache(from: &Path, to: &Path) {
    let dir = host::StateDir::new();
    HostProvider::open(host::options(dir.path())).await.unwrap().prepare(host::MACHINE_SIZE).await.unwrap();
    assert!(from.join("acceleration.json").exists(), "the probe result should be cached");
    fs::create_dir(to).unwrap();
    let status = std::process::Command::new("cp").arg("-r").args([&from.join("kernels"), to]).status().unwrap();
    assert!(status.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_provider_cannot_open_the_state_directory() {
    let dir = host::StateDir::new();
    let first = HostProvider::open(host::options(dir.path())).await.unwrap();
    let second = HostOptions { open_timeout: std::time::Duration::ZERO, ..host::options(dir.path()) };
    let error = HostProvider::open(second).await.unwrap_err();
    assert!(matches!(error, Error::InUse(_)), "{error}");
    drop(first);
    HostProvider::open(host::options(dir.path())).await.unwrap();
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn damaged_cache_is_rebuilt() {
        let dir = host::StateDir::new();
        let cache = dir.path().join("cache");
        copy_cache(&host::cache_dir(), &cache).await;
        let options = || HostOptions { cache_dir: cache.clone(), ..host::emulated_options(&dir.path().join("state")) };
        HostProvider::open(options()).await.unwrap().prepare(host::MACHINE_SIZE).await.unwrap();
        let initramfs = fs::read_dir(cache.join("initramfs")).unwrap().next().unwrap().unwrap().path();
        let length = fs::metadata(&initramfs).unwrap().len();
        fs::OpenOptions::new().write(true).open(&initramfs).unwrap().set_len(length - 1).unwrap();
        fs::create_dir(cache.join("kernels/.unfinished-1-1")).unwrap();
        let provider = HostProvider::open(options()).await.unwrap();
        provider.prepare(host::MACHINE_SIZE).await.unwrap();
        assert_eq!(fs::metadata(&initramfs).unwrap().len(), length);
        assert!(!cache.join("kernels/.unfinished-1-1").exists(), "stale temporary files should be removed");
    }
}

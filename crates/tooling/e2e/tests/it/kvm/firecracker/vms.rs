//! Runs plain VMs on Firecracker, without a market.

use super::{program, run_with_firecracker};
use crate::rental::host_vms::{Guest, Host, wait_for_end};
use anyhow::{Context, Result, ensure};
use compute_api::{VmEndReason, VmProvider, VmState, vm_conformance};
use e2e::gateway::block_on;
use e2e::rental::timeout;
use e2e::{WAIT_TIMEOUT, until};
use microvm::Firecracker;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::net::TcpListener;
use std::path::PathBuf;

/// Large enough that the guest sends packets which exceed the MTU.
const TRANSFER_BYTES: u64 = 4 << 20;

fn host() -> Result<Host> {
    Host::with_firecracker(Some(Firecracker::new(program()?)))
}

#[test]
fn firecracker_is_a_conforming_vm_provider() -> Result<()> {
    run_with_firecracker("vms::firecracker_is_a_conforming_vm_provider", &[], |_| {
        block_on(vm_conformance::run(&host()?));
        Ok(())
    })
}

#[test]
fn a_vm_is_isolated_across_reboots_and_reports_why_it_ends() -> Result<()> {
    run_with_firecracker("vms::a_vm_is_isolated_across_reboots_and_reports_why_it_ends", &[], |_| {
        let host = host()?;
        let mut provider = block_on(host.open_provider())?;
        // `bootcmd` also runs after a reboot.
        let user_data = "bootcmd: ['test ! -e /root/file || systemctl start test-shell.service']";
        let (request, guest) = host.prepare("first", user_data)?;
        block_on(provider.start_vm(&request))?;
        expect_isolation(&guest)?;
        let disk_mib: u32 = guest.run("df -Pm / | awk 'NR == 2 { print $2 }'")?.parse()?;
        ensure!((3800..=request.disk_mib).contains(&disk_mib), "the root file system has {disk_mib} MiB");
        guest.run("echo kept > /root/file")?;

        println!("rebooting");
        guest.end_with("reboot")?;
        ensure!(guest.has_shut_down()?);
        assert_eq!(guest.run("cat /root/file")?, "kept");
        assert_eq!(block_on(provider.observe_vm(&request.id)), VmState::Running);

        println!("rebooting while no provider runs");
        drop(provider);
        let process_dir = host.process_dir(&request.id)?;
        guest.end_with("reboot")?;
        ensure!(guest.has_shut_down()?);
        until("the exit of Firecracker", WAIT_TIMEOUT, || Ok(!process_dir.join("exe").exists()))?;
        provider = block_on(host.open_provider())?;
        assert_eq!(block_on(provider.observe_vm(&request.id)), VmState::Running);
        assert_eq!(guest.run("cat /root/file")?, "kept");
        expect_isolation(&guest)?;

        println!("causing a panic");
        guest.end_with("echo c > /proc/sysrq-trigger")?;
        let (reason, message) = wait_for_end(&provider, &request.id)?;
        ensure!(reason == VmEndReason::VmmExited && message.contains("Kernel panic"), "{reason:?}: {message}");

        println!("exceeding the memory limit");
        let (second_request, second) = host.prepare("second", "{}")?;
        block_on(provider.start_vm(&second_request))?;
        second.run("test ! -e /root/file")?;
        let membership = fs::read_to_string(host.process_dir(&second_request.id)?.join("cgroup"))?;
        let cgroup = membership.trim().strip_prefix("0::/").context("the host has no cgroup v2")?;
        fs::write(PathBuf::from("/sys/fs/cgroup").join(cgroup).join("memory.max"), "16M")?;
        assert_eq!(wait_for_end(&provider, &second_request.id)?.0, VmEndReason::OutOfMemory);
        for id in [request.id, second_request.id] {
            block_on(provider.stop_vm(&id, timeout())).map_err(anyhow::Error::msg)?;
        }
        Ok(())
    })
}

/// Checks that the guest has no nested virtualization, and reaches only the port of the host that its request allows.
fn expect_isolation(guest: &Guest) -> Result<()> {
    assert_eq!(guest.run("grep -cwE 'svm|vmx' /proc/cpuinfo || true")?, "0");

    let forbidden = TcpListener::bind("127.0.0.1:0")?;
    forbidden.set_nonblocking(true)?;
    let port = forbidden.local_addr()?.port();
    guest.run(&format!("if busybox nc -w 1 10.0.2.2 {port}; then exit 1; fi"))?;
    ensure!(forbidden.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "the guest has connected");

    guest.run(&format!("head -c {TRANSFER_BYTES} /dev/zero | busybox nc 10.0.2.2 {} > /dev/null &", guest.port()?))?;
    assert_eq!(io::copy(&mut guest.accept()?.take(TRANSFER_BYTES), &mut io::sink())?, TRANSFER_BYTES);
    Ok(())
}

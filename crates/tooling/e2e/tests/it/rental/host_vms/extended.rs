//! A test that needs a writable memory cgroup and a host without swap. Part of `cargo xtask e2e extended`.

use super::*;

#[test]
fn an_oom_kill_is_reported_after_a_restart() -> Result<()> {
    let host = Host::new()?;
    let (mut request, _) = host.prepare("oom", "bootcmd: [dd if=/dev/zero of=/dev/null bs=700M count=1]")?;
    request.memory_mib = 1 << 10;
    block_on(block_on(host.open_provider())?.start_vm(&request))?;
    let pid = list_machines(host.dir.path())?[0].process()?.context("QEMU has not started")?.pid;
    let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let limit_file = memberships.lines().filter(|line| line.contains("/socialweb-sw-")).find_map(|line| {
        match line.split(':').collect::<Vec<_>>()[..] {
            [_, "memory", path] => Some(format!("/sys/fs/cgroup/memory{path}/memory.limit_in_bytes")),
            [_, "", path] => Some(format!("/sys/fs/cgroup{path}/memory.max")),
            _ => None,
        }
    });
    let limit_file = limit_file.context("the VM has no memory cgroup; run this test as root")?;
    ensure!(fs::read_to_string("/proc/swaps")?.lines().count() == 1, "this test needs a host without swap");
    fs::write(limit_file, (400 << 20).to_string())?;
    let provider = block_on(host.open_provider())?;
    assert_eq!(wait_for_end(&provider, &request.id)?.0, VmEndReason::OutOfMemory);
    block_on(provider.stop_vm(&request.id, timeout())).map_err(anyhow::Error::msg)
}

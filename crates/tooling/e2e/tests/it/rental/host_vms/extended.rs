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

#[test]
fn clones_are_independent_and_have_the_tools_drive() -> Result<()> {
    let host = Host::new()?;
    let provider = block_on(host.open_provider())?;
    let user_data = r#"
bootcmd: ['/opt/swc/socialweb-computer version > /run/version']
write_files: [{path: /etc/note, permissions: "0640", content: "it's \"quoted\" \\n $HOME\n\tsecond line"}]"#;
    let (mut request, first) = host.prepare("first", user_data)?;
    request.disk_mib = 3 << 10;
    block_on(provider.start_vm(&request))?;
    ensure!(first.run("cat /run/version")?.starts_with("socialweb-computer "));
    assert_eq!(first.run("stat -c %a /etc/note; cat /etc/note")?, "640\nit's \"quoted\" \\n $HOME\n\tsecond line");
    assert_eq!(first.run("head -n 1 /etc/swc-image")?, host.image.marker());
    let disk_mib: u32 = first.run("df -Pm / | awk 'NR == 2 { print $2 }'")?.parse()?;
    ensure!((2900..=3072).contains(&disk_mib), "the root file system has {disk_mib} MiB");
    // The program uses none of the guest's libraries.
    let libraries = first.run("LD_TRACE_LOADED_OBJECTS=1 /opt/swc/socialweb-computer")?;
    ensure!(libraries.contains("=> /opt/swc/libc.so") && !libraries.contains("=> /lib"), "{libraries}");
    ensure!(first.run("touch /opt/swc/file").is_err());
    assert_eq!(first.run("stat -c %a /var/lib/cloud/seed/nocloud-net/user-data")?, "400");
    ensure!(fs::metadata(host.vm_dir(&request.id).join("seed.iso"))?.permissions().mode() & 0o077 == 0);
    let overlay_mib = fs::metadata(host.vm_dir(&request.id).join("disk.qcow2"))?.blocks() >> 11;
    ensure!(overlay_mib < 40, "the clone occupies {overlay_mib} MiB");
    let identity = "cut -d ' ' -f 2 /etc/ssh/ssh_host_*.pub; cat /etc/machine-id 2> /dev/null || true";
    let first_identity = first.run(&format!("echo changed > /etc/swc-image; sync; {identity}"))?;
    assert_eq!(first_identity.lines().count(), 1 + usize::from(is_debian()), "{first_identity}");

    // A panic ends the VM, and must not look like a reboot.
    first.end_with("echo c > /proc/sysrq-trigger")?;
    let (reason, message) = wait_for_end(&provider, &request.id)?;
    ensure!(reason == VmEndReason::VmmExited && message.contains("Kernel panic"), "{reason:?}: {message}");

    let (second_request, second) = host.prepare("second", "{}")?;
    block_on(provider.start_vm(&second_request))?;
    assert_eq!(second.run("test ! -e /etc/note; head -n 1 /etc/swc-image")?, host.image.marker());
    ensure!(second.run(identity)?.lines().all(|line| !first_identity.contains(line)));
    host.image.check_unchanged()?;

    // After a reboot of the host, QEMU is gone and the record has the ID of an earlier boot.
    drop(provider);
    let provider = block_on(host.open_without_image())?;
    let (third_request, _) = host.prepare("third", "{}")?;
    ensure!(
        block_on(provider.start_vm(&third_request)).is_err_and(|error| error.to_string().contains("no guest image"))
    );
    drop(provider);
    let record_path = host.vm_dir(&second_request.id).join("record.json");
    let mut record: Value = serde_json::from_slice(&fs::read(&record_path)?)?;
    record["boot_id"] = "an earlier boot".into();
    fs::write(record_path, record.to_string())?;
    let provider = block_on(host.open_without_image())?;
    host.kill_vm(&second_request.id)?;
    assert_eq!(wait_for_end(&provider, &second_request.id)?.0, VmEndReason::HostReboot);
    assert_eq!(wait_for_end(&provider, &request.id)?.0, VmEndReason::VmmExited);
    for id in [request.id, second_request.id] {
        block_on(provider.stop_vm(&id, timeout())).map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

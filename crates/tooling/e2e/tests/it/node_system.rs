//! Kernel modules, limits, the machine ID and mount propagation, with Debian's tools on one node.

use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};

const MANIFEST: &str = include_str!("manifests/node_system.yaml");

/// Runs a script in a container of the Pod `tools`. The shell prefers BusyBox's own programs to those on the `PATH`.
fn shell(kubectl: &Kubectl, container: &str, script: &str) -> Result<String> {
    kubectl.output(&["exec", "tools", "-c", container, "--", "busybox", "sh", "-exc", script])
}

fn check_modules(kubectl: &Kubectl) -> Result<()> {
    let loaded = shell(kubectl, "unprivileged", "cut -d ' ' -f 1 /proc/modules")?;
    ensure!(!loaded.lines().any(|name| ["nft_compat", "fuse", "loop"].contains(&name)), "already loaded:\n{loaded}");
    // This container has neither modules nor the right to load them, so the kernel must request each one.
    let script = "
        iptables-nft -t nat -A POSTROUTING -m addrtype --dst-type BROADCAST -j MASQUERADE
        iptables-nft -A INPUT -p tcp --dport 1 -m conntrack --ctstate NEW -j DROP
        ip6tables-nft -t nat -A OUTPUT -p tcp --dport 2 -j REDIRECT --to-ports 3
        ipset create blocked hash:ip
        iptables-legacy -t mangle -A INPUT -m set --match-set blocked src -j MARK --set-mark 1
        ip6tables-legacy -A INPUT -p udp -j REJECT
        test -e /proc/sys/net/bridge/bridge-nf-call-iptables
        /bin/ip link add dummy0 type dummy
        /bin/ip link add wg0 type wireguard
        /bin/ip link add vx0 type vxlan id 1 dstport 4789
        /bin/ip tuntap add tun0 mode tun";
    shell(kubectl, "unprivileged", script)?;
    // kmod's modprobe reads the binary index, by name, by alias and for a built-in module.
    let script = "
        true < /dev/fuse
        grep fuse /proc/filesystems
        truncate -s 1M /image
        losetup -f /image
        /sbin/modprobe -a ip_vs_rr fs-binfmt_misc ext4
        grep binfmt_misc /proc/filesystems
        test -e /proc/net/ip_vs";
    shell(kubectl, "privileged", script).map(drop)
}

fn check_limits_and_machine_id(kubectl: &Kubectl) -> Result<()> {
    let script = "ulimit -n; ulimit -u; cd /proc/sys; cat kernel/pid_max kernel/threads-max vm/max_map_count \
                  vm/overcommit_memory fs/inotify/max_user_instances net/core/somaxconn net/netfilter/nf_conntrack_max";
    let limits = shell(kubectl, "unprivileged", script)?.replace('\n', " ");
    ensure!(limits == "1048576 unlimited 4194304 131072 1048576 1 8192 4096 131072 ", "wrong limits: {limits}");

    let machine_id = shell(kubectl, "privileged", "cat /etc/machine-id")?;
    let reported = kubectl.output(&["get", "nodes", "-o=jsonpath={.items[*].status.nodeInfo.machineID}"])?;
    ensure!(
        reported.len() == 32 && machine_id == format!("{reported}\n"),
        "{machine_id:?} is reported as {reported:?}"
    );
    Ok(())
}

fn check_propagation(kubectl: &Kubectl) -> Result<()> {
    let script =
        "for dir in /bidirectional/a /from-node/b; do mkdir $dir; mount -t tmpfs none $dir; touch $dir/file; done";
    shell(kubectl, "privileged", script)?;
    let list_files = || shell(kubectl, "unprivileged", "find /from-node /private -type f");
    let files = list_files()?;
    ensure!(files == "/from-node/a/file\n", "the other container sees {files:?}");
    shell(kubectl, "privileged", "umount /bidirectional/a")?;
    ensure!(list_files()?.is_empty(), "the unmount did not propagate");

    let node_has_leftover =
        || Ok::<_, anyhow::Error>(shell(kubectl, "privileged", "cat /proc/1/mountinfo")?.contains("/leftover "));
    until("the mount on the node", WAIT_TIMEOUT, || {
        Ok(shell(kubectl, "privileged", "ls /kept")? == "file\n" && node_has_leftover()?)
    })?;
    kubectl.run_ok(&["delete", "pod/mounter"])?;
    until("the removal of the mount", WAIT_TIMEOUT, || Ok(!node_has_leftover()?))?;
    ensure!(shell(kubectl, "privileged", "ls /kept")? == "file\n", "the mounted files were deleted with the volume");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn a_node_loads_modules_has_ordinary_limits_and_propagates_mounts() -> Result<()> {
        let registry = Registry::start_public()?;
        let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
        let image = DebianImage::NETWORK_TOOLS.push(&registry, &DebianImage::cache_dir()?)?;
        let kubectl = env.cluster("system", &[])?;
        let applied = kubectl.run_with(&["apply", "-f", "-"], MANIFEST.replace("TOOLS_IMAGE", &image))?;
        ensure!(!applied.errors.contains("mountPropagation"), "{}", applied.errors);
        applied.ok()?;
        kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
        check_modules(&kubectl).context("kernel modules")?;
        check_limits_and_machine_id(&kubectl)?;
        check_propagation(&kubectl).context("mount propagation")?;
        env.run(&["cluster", "delete", "system"])?;
        env.teardown()
    }
}

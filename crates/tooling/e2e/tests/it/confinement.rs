//! The host restricts a node's network access and sandboxes its VMM, even if the tenant has root in the guest.

use crate::volumes::{claim, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{Credential, GatewayEnv, User, block_on};
use e2e::{Artifacts, Kubectl, TestEnv};
use gateway_protocol::tokens::account_key_in;
use os_linux::namespace::{Namespace, within_new};
use serde_json::{Value, json};
use std::fs;
use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use vault::{Expected, Vault};

pub(crate) fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn run_on_host(script: &str) -> Result<Vec<u8>> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

fn prepare_host(artifacts: &Artifacts) -> Result<()> {
    let output =
        Command::new(&artifacts.program).args(["host", "prepare", "--agent"]).arg(&artifacts.agent).output()?;
    ensure!(output.status.success(), "host prepare failed: {output:?}");
    Ok(())
}

#[test]
fn a_privileged_pod_without_guest_rules_reaches_only_allowed_destinations() -> Result<()> {
    if !is_root() {
        test_support::skip!("needs root, because it creates network namespaces");
    }
    let artifacts = Artifacts::from_environment()?;
    // The kernel cannot be fetched from inside the namespace.
    prepare_host(&artifacts)?;
    within_new(Namespace::Network, || Ok(check_egress(artifacts)))?
}

/// Runs in a new network namespace that acts as the host. A second namespace simulates the LAN and the internet.
fn check_egress(artifacts: Artifacts) -> Result<()> {
    let host_namespace = Path::new("/proc").join(fs::read_link("/proc/thread-self")?).join("ns/net");
    let create_lan = || -> Result<_> {
        run_on_host(&format!(
            "ip link add lan type veth peer name uplink netns {}; ip link set lan up
             for a in 198.51.100.2/24 192.168.77.2 192.168.78.2; do ip address add $a dev lan; done",
            host_namespace.display()
        ))?;
        Ok(["198.51.100.2:0", "192.168.77.2:0", "192.168.78.2:0"].map(TcpListener::bind))
    };
    let [internet, private, allowed_private] = within_new(Namespace::Network, || Ok(create_lan()))??;
    run_on_host(
        "ip link set lo up; ip link set uplink up; ip address add 198.51.100.1/24 dev uplink
         ip route add 192.168.0.0/16 via 198.51.100.2",
    )?;
    let [loopback, allowed_loopback, host_public] =
        ["127.0.0.1:0", "127.0.0.1:0", "198.51.100.1:0"].map(TcpListener::bind);
    let allowed_loopback = allowed_loopback?;
    // Allow one of the two loopback ports and one of the two private networks.
    let allow_port_flag = format!("--node-allow-host-port={}", allowed_loopback.local_addr()?.port());
    let env = TestEnv::new(artifacts.clone(), &[&allow_port_flag, "--node-allow-network=192.168.78.0/24"])?;
    let kubectl = env.cluster("egress", &[])?;
    kubectl.apply(&claim("data", "64Mi").to_string())?;
    let mut privileged_pod = pod("root", "data");
    privileged_pod["spec"]["hostNetwork"] = true.into();
    privileged_pod["spec"]["containers"][0]["securityContext"] = json!({"privileged": true});
    start(&kubectl, &privileged_pod)?;

    // Copy `nft` into the Pod and delete the guest's firewall rules, so that only the host's rules apply.
    let nft_archive = run_on_host("tar -ch /usr/sbin/nft $(ldd /usr/sbin/nft | grep -o '/[^ ]*')")?;
    kubectl.run_with(&["exec", "-i", "root", "--", "tar", "-x", "-C", "/"], nft_archive)?.ok()?;
    ensure!(
        shell(&kubectl, "root", "/usr/sbin/nft list tables; /usr/sbin/nft flush ruleset")?.contains("socialweb"),
        "the guest had no firewall rules to delete"
    );
    for listener in [internet?, allowed_private?, allowed_loopback] {
        ensure!(is_reachable(&kubectl, &listener)?, "{listener:?} is not reachable");
    }
    for listener in [loopback?, host_public?, private?] {
        ensure!(!is_reachable(&kubectl, &listener)?, "{listener:?} is reachable");
    }
    check_dns(&kubectl)?;
    ensure!(shell(&kubectl, "root", "/usr/sbin/nft list ruleset")?.is_empty(), "the guest's rules are back");

    let cpu_flags = shell(&kubectl, "root", "grep -m1 ^flags /proc/cpuinfo")?;
    ensure!(!cpu_flags.split(' ').any(|flag| ["svm", "vmx"].contains(&flag)), "the guest can nest VMs: {cpu_flags}");

    let directory = env.directory().join("state/machines").join(env.wait_for_machine()?.id());
    let rules = fs::read_to_string(directory.join("egress.rules"))?;
    let link_local: Vec<_> = rules.lines().filter(|rule| rule.contains("169.254")).collect();
    ensure!(link_local == ["deny 169.254.0.0/16"], "link-local addresses are not denied: {rules}");

    let vmm_proc_dir = check_vmm_sandbox(&env)?;
    ensure!(fs::metadata(&vmm_proc_dir)?.uid() >= 0x7000_0000, "the VMM's UID is not in the range reserved for VMs");
    ensure!(
        check_host_finding(&env, &artifacts.agent, "isolation")?["severity"] == "ok",
        "host check reports incomplete isolation"
    );
    let has_cgroup = fs::read_to_string(vmm_proc_dir.join("cgroup"))?.contains("/socialweb-sw-");
    let limits = check_host_finding(&env, &artifacts.agent, "cgroup limits")?;
    ensure!(has_cgroup != limits.to_string().contains("cannot create"), "the VMM's cgroup contradicts {limits}");
    env.run(&["cluster", "delete", "egress"])?;
    env.teardown()
}

fn is_reachable(kubectl: &Kubectl, listener: &TcpListener) -> Result<bool> {
    let address = listener.local_addr()?;
    // A guest reaches the host's loopback interface at 10.0.2.2.
    let ip = if address.ip().is_loopback() { Ipv4Addr::new(10, 0, 2, 2).into() } else { address.ip() };
    shell(kubectl, "root", &format!("nc -w 3 {ip} {} -e true || true", address.port()))?;
    listener.set_nonblocking(true)?;
    match listener.accept() {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        accepted => Ok(accepted.map(|_| true)?),
    }
}

/// Checks that the guest's DNS queries reach the host's resolver. A socket in the test's namespace acts as the
/// resolver.
fn check_dns(kubectl: &Kubectl) -> Result<()> {
    let configuration = fs::read_to_string("/etc/resolv.conf")?;
    let resolver =
        configuration.lines().find_map(|line| line.strip_prefix("nameserver")?.trim().parse::<Ipv4Addr>().ok());
    let Some(resolver) = resolver.filter(|resolver| !resolver.is_link_local()) else {
        test_support::skip_check("DNS needs a suitable IPv4 resolver on the host");
        return Ok(());
    };
    run_on_host(&format!("ip address replace {resolver} dev lo"))?;
    let server = UdpSocket::bind((resolver, 53))?;
    server.set_read_timeout(Some(e2e::WAIT_TIMEOUT))?;
    let _client = kubectl.stream(&["exec", "root", "--", "nslookup", "probe.test"])?;
    let mut query = [0; 512];
    server.recv(&mut query)?;
    // The queried name follows the 12-byte DNS header.
    ensure!(query[12..].starts_with(b"\x05probe\x04test\0"), "unexpected DNS query");
    Ok(())
}

/// Checks the VMM's namespaces, root directory and capabilities. Returns its directory in `/proc`.
fn check_vmm_sandbox(env: &TestEnv) -> Result<PathBuf> {
    let vmm_proc_dir = PathBuf::from(format!("/proc/{}", env.wait_for_machine()?.process()?.context("no VMM")?.pid));
    for namespace in ["ns/net", "ns/mnt"] {
        ensure!(
            fs::read_link(vmm_proc_dir.join(namespace))?
                != fs::read_link(Path::new("/proc/thread-self").join(namespace))?,
            "the VMM shares {namespace} with the host"
        );
    }
    ensure!(
        vmm_proc_dir.join("root/kernel").exists()
            && !vmm_proc_dir.join("root").join(env.directory().strip_prefix("/")?).exists(),
        "the VMM does not have a private root directory"
    );
    ensure!(
        fs::read_to_string(vmm_proc_dir.join("status"))?.contains("CapEff:\t0000000000000000"),
        "the VMM has capabilities"
    );
    let switches = microvm::Inventory::read(&env.directory().join("state"))?.switches;
    let (_, switch) = switches.first().context("the cluster has no switch")?;
    let switch_status = fs::read_to_string(format!("/proc/{}/status", switch.pid))?;
    ensure!(switch_status.contains("Seccomp:\t2"), "the switch has no seccomp filter");
    Ok(vmm_proc_dir)
}

/// Runs `host check` and returns the finding with this name.
fn check_host_finding(env: &TestEnv, agent: &Path, name: &str) -> Result<Value> {
    let agent = format!("--agent={}", agent.display());
    let findings: Vec<Value> = serde_json::from_str(&env.run(&["host", "check", "-o=json", &agent])?)?;
    findings.into_iter().find(|finding| finding["name"] == name).context("no such finding")
}

/// Runs its arguments in a new user namespace, in which no further one can be created and there is no other uid.
const WITHOUT_NAMESPACES: [&str; 6] =
    ["unshare", "-Ur", "sh", "-ec", r#"echo 0 >/proc/sys/user/max_user_namespaces; exec "$@""#, "sh"];

/// Starts an unconfined server that has stored `token`. An unreadable entry makes its check at the start inconclusive, as
/// a sealed vault does.
fn check_token_is_refused_at_use(env: TestEnv, token: &str) -> Result<()> {
    let path = format!("gateway/api-tokens/{}/0", account_key_in(token).context("the token has no account")?);
    block_on(async {
        let vault = crate::renting::open_vault(&env.directory().join("state"))?;
        vault.put(&path, b"unreadable", Expected::Absent).await?;
        anyhow::Ok(())
    })?;
    env.start()?;
    let gateway = GatewayEnv::connect(env)?;
    let response = gateway.try_call(&Credential::Bearer(token.to_owned()), "listClusters", &json!({}))?;
    let error = String::from_utf8_lossy(&response.body);
    ensure!(error.contains("the operator account cannot use tokens"), "{}: {error}", response.status);
    gateway.env.teardown()
}

#[test]
fn a_gateway_or_bidder_that_cannot_confine_vms_needs_a_flag() -> Result<()> {
    if !is_root() {
        test_support::skip!("needs root, because it creates a user namespace");
    }
    let artifacts = Artifacts::from_environment()?;
    let directory = tempfile::tempdir()?;
    let run = |line: &str| -> Result<String> {
        let mut command = Command::new("timeout");
        command.arg("60").args(WITHOUT_NAMESPACES).arg(&artifacts.program).args(line.split(' '));
        let output = command.arg("--agent").arg(&artifacts.agent).arg("--state").arg(directory.path()).output()?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    };
    let network = e2e::gateway::local_network()?;
    let gateway = "--allow-anyone";
    let plc = format!("--plc-url={}", network.plc_url());
    let bidder = format!(
        "bidder run --cpus=1 --memory=1Gi --disk=20Gi --local-repository=127.0.0.1:0 --link-relay={}",
        network.relay_url()
    );
    for server in [format!("serve {gateway}"), bidder] {
        let message = run(&format!("{server} {plc} --no-prepare"))?;
        for expected in ["would run other people's VMs", "user.max_user_namespaces=0", "--allow-unconfined-vms"] {
            ensure!(message.contains(expected), "{server}: {message}");
        }
    }
    let findings = run("host check")?;
    ensure!(findings.contains("warning  user namespaces: user.max_user_namespaces=0"), "{findings}");

    for flags in [&[][..], &[gateway, &plc, "--max-local-nodes=0"], &[gateway, &plc, "--allow-unconfined-vms"]] {
        let flags = [flags, &["--no-prepare"]].concat();
        TestEnv::launched_by(artifacts.clone(), &WITHOUT_NAMESPACES, &flags)?.teardown()?;
    }

    // The operator account gets no token that can run code, and a stored one prevents an unconfined start.
    let mut env = TestEnv::launched_by(artifacts.clone(), &WITHOUT_NAMESPACES, &["--no-prepare"])?;
    let create_token = ["token", "create", "ci", "--allow=deploy", "--cluster=shop"];
    for line in [&create_token[..], &["registry", "token", "create", "ci"]] {
        crate::copies::expect_error(env.run(line), "would run other people's VMs")?;
    }
    env.run(&["registry", "token", "create", "reader", "--pull-only"])?;
    env.stop()?;
    env.set_flags(&["--no-prepare", "--allow-unconfined-vms"]);
    env.start()?;
    let token = env.run(&create_token)?;
    env.stop()?;
    env.set_flags(&["--no-prepare"]);
    ensure!(env.start().is_err(), "an unconfined server has started with a token");
    check_token_is_refused_at_use(env, token.trim())?;

    // An edit cannot admit an account either, and the stored edit prevents an unconfined start.
    let user = User::create(&network, "user.test")?;
    let flags = ["--no-prepare", &plc, "--atproto-allow-network=127.0.0.0/8"];
    let mut gateway = GatewayEnv::connect(TestEnv::launched_by(artifacts.clone(), &WITHOUT_NAMESPACES, &flags)?)?;
    let root = gateway.env.root_kubectl();
    crate::applications::patch(&root, "gateway/gateway", json!({"signIn": {"anyone": true}}))?;
    let status = crate::applications::wait_for_phase(&root, "gateway/gateway", "Degraded")?["status"].to_string();
    ensure!(status.contains("would run other people's VMs"), "{status}");
    assert_eq!(gateway.outcome(&user.tokens(), "listClusters", &json!({}))?, "403 Forbidden");
    gateway.env.stop()?;
    ensure!(gateway.env.start().is_err(), "an unconfined server has started with accounts");
    gateway.env.set_flags(&["--no-prepare", &plc, "--allow-unconfined-vms"]);
    gateway.env.start()?;
    gateway.env.teardown()
}

#[test]
fn flags_select_qemu_and_the_accelerator() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let directory = tempfile::tempdir()?;
    let run = |line: &str| -> Result<String> {
        let mut command = Command::new(&artifacts.program);
        command.args(line.split(' ')).arg("--agent").arg(&artifacts.agent).current_dir(directory.path());
        let output = command.output()?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    };
    let reduced_qemu = directory.path().join("reduced");
    run_on_host(&format!(
        r#"printf '#!/bin/sh\nqemu-system-%s "$@" | grep -v scsi-hd\n' "$(uname -m)" > {0}; chmod +x {0}"#,
        reduced_qemu.display()
    ))?;
    for (line, expected) in [
        ("host check --qemu reduced", "reduced lacks the device scsi-hd\n"),
        ("host check --qemu absent", "No such file"),
        ("host check --acceleration emulation", "kvm: not used, as configured"),
        ("host check --acceleration fast", "[possible values: auto, kvm, emulation]"),
        ("host check --memory-overcommit NaN", "expected a number from 1 to 100"),
    ] {
        let output = run(line)?;
        ensure!(output.contains(expected), "{line}: {output}");
    }
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn serve_runs_nodes_and_volumes_without_root() -> Result<()> {
        if !is_root() {
            test_support::skip!("needs root, because it switches to another user");
        }
        let mut artifacts = Artifacts::from_environment()?;
        prepare_host(&artifacts)?;
        let home = tempfile::tempdir()?;
        for path in [&mut artifacts.program, &mut artifacts.agent, &mut artifacts.image] {
            let copy = home.path().join(path.file_name().context("no file name")?);
            fs::copy(&*path, &copy)?;
            *path = copy;
        }
        // The wrapper makes the unprivileged user 65534 the owner of the test's files, and runs the program as that
        // user.
        let wrapper = r#"#!/bin/sh
        home=$(dirname "$0")
        if [ "$1" = serve ]; then
            mkdir "$home/cache"
            cp -r "${XDG_CACHE_HOME:-$HOME/.cache}/socialweb-computer/kernels" "$home/cache"
            chown -R 65534:65534 "$home" "$(dirname "$3")"
        fi
        export SOCIALWEB_CACHE="$home/cache" PATH=/usr/bin:/bin
        exec setpriv --reuid=65534 --regid=65534 --clear-groups "$home/socialweb-computer" "$@""#;
        artifacts.program = home.path().join("unprivileged");
        fs::File::create(&artifacts.program)?.write_all(wrapper.as_bytes())?;
        fs::set_permissions(&artifacts.program, fs::Permissions::from_mode(0o755))?;

        let env = TestEnv::new(artifacts.clone(), &[])?;
        let kubectl = env.cluster("rootless", &[])?;
        kubectl.apply(&claim("data", "64Mi").to_string())?;
        start(&kubectl, &pod("root", "data"))?;
        ensure!(
            shell(&kubectl, "root", "echo written > /data/file; sync; cat /data/file")? == "written",
            "the volume did not return the written data"
        );
        ensure!(
            !is_reachable(&kubectl, &TcpListener::bind("127.0.0.1:0")?)?,
            "the Pod reached a loopback port of the host"
        );
        let isolation = check_host_finding(&env, &artifacts.agent, "isolation")?;
        ensure!(isolation["severity"] == "warning", "expected a warning: {isolation}");
        // The sandbox can be checked only if the host allows unprivileged user namespaces.
        if run_on_host("setpriv --reuid=65534 --regid=65534 --clear-groups unshare -Urmn true").is_ok() {
            ensure!(
                isolation.to_string().contains("its own user, mount and network namespaces"),
                "the namespaces are not reported: {isolation}"
            );
            ensure!(fs::metadata(check_vmm_sandbox(&env)?)?.uid() == 65534, "the VMM runs as another user");
        }
        env.run(&["cluster", "delete", "rootless"])?;
        env.teardown()
    }
}

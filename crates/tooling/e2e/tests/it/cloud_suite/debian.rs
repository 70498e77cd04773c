//! The simulated cloud boots a real Debian cloud image from the user data that the server has sent.

use crate::cloud_init::image::{CloudImage, Vm, VmOptions};
use crate::cloud_nodes::{ON_CLOUD, Services, WEB_INGRESS, as_strs, replay_secret, wait_for_vm_count};
use crate::database::{GUESTBOOK_MANIFEST, send_request};
use anyhow::{Context, Result, ensure};
use atproto::Url;
use e2e::cloud::TestCloud;
use e2e::gateway::GatewayEnv;
use e2e::ingress::{LISTEN_FLAG, Site};
use e2e::{Artifacts, DebianImage, Kubectl, Registry, TestEnv, until};
use parking_lot::Mutex;
use simulated_cloud::Hypervisor;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tempfile::NamedTempFile;

const BOOT_TIMEOUT: Duration = Duration::from_secs(1200);
/// The memory of the cloud's cheapest type.
const MEMORY_MIB: u32 = 1024;
/// The gateway's URL names the host's loopback interface.
const VENDOR_SCRIPT: &str = "#!/bin/sh\necho 'connect-to = \"127.0.0.1::10.0.2.2:\"' > /root/.curlrc\n";
/// Gives the VM the `resolv.conf` of a Hetzner server, which has no stub resolver and lists IPv6 servers first. The first
/// and the last server never respond. The second is the test's, and knows one name.
const IPV6_RESOLVERS_SCRIPT: &str = "set -e
ip -6 route add fd00:dead::/64 dev wan0
ip -6 address add fd00:53::1/128 dev lo nodad
systemd-run --unit=test-dns /usr/sbin/dnsmasq --keep-in-foreground --conf-file=/dev/null --user=root --no-resolv \\
    --no-hosts --bind-interfaces --listen-address=fd00:53::1 --host-record=outside.test,192.0.2.1
rm -f /etc/resolv.conf
printf 'nameserver %s\\n' fd00:dead::1 fd00:53::1 10.0.2.99 > /etc/resolv.conf
";
/// Makes the installation of the agent fail.
const WRONG_DIGEST_SCRIPT: &str = "echo 0123 > /etc/socialweb/node/agent.sha256\n";
const VISITS_PATH: &str = "/cgi-bin/visits";

struct Qemu {
    image: CloudImage,
    /// It runs after [`VENDOR_SCRIPT`], and before the agent starts.
    setup_script: &'static str,
    /// The VMs reach only these ports of the host.
    host_ports: OnceLock<Vec<u16>>,
    console_log: NamedTempFile,
    vms: Mutex<BTreeMap<u64, Vm>>,
}

impl Hypervisor for Qemu {
    fn boot(&self, vm: &simulated_cloud::Vm) {
        let host_ports = self.host_ports.get().expect("the server has started");
        let vendor_data = format!("{VENDOR_SCRIPT}{}", self.setup_script);
        let options =
            VmOptions { user_data: &vm.user_data, vendor_data: &vendor_data, memory_mib: MEMORY_MIB, host_ports };
        self.vms.lock().insert(vm.id, self.image.boot(&options, self.console_log.path()).expect("QEMU starts"));
    }

    fn is_running(&self, id: u64) -> bool {
        self.vms.lock().get_mut(&id).is_some_and(Vm::is_running)
    }

    fn destroy(&self, id: u64) {
        self.vms.lock().remove(&id);
    }
}

fn scale(kubectl: &Kubectl, replicas: u32) -> Result<()> {
    kubectl.run_ok(&["scale", "statefulset/db", "deployment/web", &format!("--replicas={replicas}")])
}

fn cache_dir() -> Result<PathBuf> {
    Ok(std::env::var_os("E2E_CACHE").context("E2E_CACHE is not set: run `cargo xtask e2e cloud`")?.into())
}

/// Starts a server whose cloud boots `image`.
fn start(
    image: CloudImage,
    setup_script: &'static str,
    server_flags: &[&str],
) -> Result<(Services, TestCloud, TestEnv)> {
    let console_log = NamedTempFile::new()?;
    let qemu = Arc::new(Qemu { image, setup_script, host_ports: OnceLock::new(), console_log, vms: Mutex::default() });
    let services = Services::start()?;
    let cloud = TestCloud::with_hypervisor(qemu.clone())?;
    let join_timeout = format!("--cloud-join-timeout={}s", BOOT_TIMEOUT.as_secs());
    let other_flags = [server_flags, &[join_timeout.as_str(), "--cloud-type=small"]].concat();
    let flags = services.flags(&cloud.serve_flags("digitalocean", 1), &other_flags);
    let gateway = GatewayEnv::connect(TestEnv::new(Artifacts::from_environment()?, &as_strs(&flags))?)?;
    let ports = [&gateway.url, &services.relay.url.parse::<Url>()?].map(|url| url.port().unwrap_or_default());
    qemu.host_ports.get_or_init(|| ports.into());
    Ok((services, cloud, gateway.env))
}

/// Runs `cloud check` on Debian 13, and returns its output. The command limits its own waits.
fn check_debian_13(setup_script: &'static str) -> Result<Output> {
    let (services, cloud, env) = start(CloudImage::build_debian_13(&cache_dir()?)?, setup_script, &[])?;
    let mut check = Command::new(env.program());
    check.args(["cloud", "check", "--resolve=outside.test", "--state"]).arg(env.directory().join("state"));
    let output = check.output()?;
    println!("{output:?}");
    assert_eq!((cloud.api.history().len(), cloud.api.vms().len()), (1, 0));
    env.teardown()?;
    services.relay.teardown()?;
    Ok(output)
}

#[test]
fn a_pod_resolves_an_outside_name_behind_a_dead_ipv6_resolver() -> Result<()> {
    let output = check_debian_13(IPV6_RESOLVERS_SCRIPT)?;
    assert!(String::from_utf8(output.stdout)?.contains("its Pod wrote to a volume and resolved outside.test"));
    Ok(())
}

#[test]
fn the_check_shows_the_log_of_a_vm_that_cannot_install_the_agent() -> Result<()> {
    let output = check_debian_13(WRONG_DIGEST_SCRIPT)?;
    assert!(String::from_utf8(output.stderr)?.contains("does not have the SHA-256 digest 0123"));
    Ok(())
}

#[test]
fn postgresql_keeps_its_rows_across_cloud_nodes() -> Result<()> {
    let cloud_image = CloudImage::build(&cache_dir()?)?;
    let registry = Registry::start()?;
    for image in [DebianImage::POSTGRES, DebianImage::WEB] {
        image.push(&registry, &DebianImage::cache_dir()?)?;
    }
    let (services, cloud, env) = start(cloud_image, "", &[LISTEN_FLAG, &registry.serve_flag()])?;

    let kubectl = env.cluster("guestbook", &[ON_CLOUD])?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.apply(&format!("{}---{WEB_INGRESS}", GUESTBOOK_MANIFEST.replace("REGISTRY", registry.address())))?;
    let site = Site::of_cluster(&env.root_kubectl().get("cluster/guestbook")?)?;
    let wait_for_rows = |vm_count: usize, rows: &str| {
        let waited = until("the rows behind the Ingress", BOOT_TIMEOUT, || {
            ensure!(cloud.api.history().len() <= vm_count, "a VM has failed; its console output is above");
            let is_ready =
                kubectl.run(&["wait", "pod/db-0", "--for=condition=Ready", "--timeout=10s"])?.status.success();
            Ok(is_ready && site.expect(VISITS_PATH, 200, rows).is_ok())
        });
        println!("{}", kubectl.output(&["events"])?);
        waited
    };
    wait_for_rows(1, "0")?;
    assert_eq!(send_request(&kubectl, "GET")?, 0);
    ensure!(send_request(&kubectl, "POST")? == 1000, "the POST request did not insert 1000 rows");
    let first_vm = cloud.api.vms().remove(0);
    assert!(first_vm.is_firewalled);
    assert_eq!(replay_secret(&first_vm.user_data)?, 401);
    let status = kubectl.list(&["nodes"])?[0]["status"].clone();
    println!("capacity: {}, allocatable: {}", status["capacity"], status["allocatable"]);

    scale(&kubectl, 0)?;
    wait_for_vm_count(&cloud, 0)?;
    scale(&kubectl, 1)?;
    wait_for_rows(2, "1000")?;
    assert_eq!(send_request(&kubectl, "GET")?, 1000);
    let report = env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
    ensure!(report.contains("a round trip from the last node"), "the agent has not measured the distance: {report}");

    env.run(&["cluster", "delete", "guestbook"])?;
    assert_eq!((cloud.api.history().len(), cloud.api.vms().len()), (2, 0));
    env.teardown()?;
    services.relay.teardown()
}

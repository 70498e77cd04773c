//! Installation, upgrade and rollback under the built-in supervisor, in a temporary root directory.

mod backups;
pub(crate) mod client;
mod extended;
mod remote_nodes;
pub(crate) mod traffic;

use self::client::Target;
use self::traffic::Traffic;
use crate::ingress::expose_load_balancer;
use anyhow::{Context, Result, ensure};
use e2e::ingress::{Site, free_port};
use e2e::service::{Load, ServiceHost};
use e2e::{Artifacts, Kubectl, Streaming, WAIT_TIMEOUT, until};
use http::Version;
use serde_json::Value;
use std::fs::{self, File};
use std::io::Read;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SITE: &str = include_str!("manifests/site.yaml");
/// The offset of the format version, a big-endian `u32`, in the store's data file.
const STORE_FORMAT_OFFSET: u64 = 8;

/// Starts clients for the gateway's two ports.
pub(crate) fn start_load(host: &ServiceHost) -> Result<Load> {
    let (api, gateway, mut load) = (host.site("address")?, host.site("gateway-url")?, Load::default());
    // The API answers plain HTTP with a TLS alert, which shows that a server has accepted the connection.
    load.add("the API", move || Ok(api.send("/")?.read_exact(&mut [0])?));
    load.add("the gateway", move || gateway.expect("/", 200, "html"));
    Ok(load)
}

pub(crate) fn is_closed(site: &Site) -> bool {
    TcpStream::connect((Ipv4Addr::LOCALHOST, site.port)).is_err()
}

pub(crate) fn digest(release: &Value) -> Result<String> {
    Ok(release["sha256"].as_str().context("the release has no digest")?.to_owned())
}

/// The cache that all tests share.
pub(crate) fn shared_cache() -> Result<PathBuf> {
    let default = || Some(Path::new(&std::env::var_os("HOME")?).join(".cache"));
    let base = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(default).context("HOME is not set")?;
    Ok(base.join("socialweb-computer"))
}

fn container_status(kubectl: &Kubectl) -> Result<Value> {
    let pods = kubectl.list(&["pods"])?;
    ensure!(pods.len() == 1, "expected one Pod: {pods:?}");
    Ok(pods[0]["status"]["containerStatuses"][0].clone())
}

fn expect_same_container(kubectl: &Kubectl, before: &Value) -> Result<()> {
    let after = container_status(kubectl)?;
    ensure!(after["containerID"] == before["containerID"] && after["restartCount"] == 0, "restarted: {after}");
    ensure!(after["state"] == before["state"], "the container's start time changed: {after}");
    Ok(())
}

/// Installs a gateway, and returns the digest of its release. `settings` are further lines of the configuration file.
fn install_with_nodes(artifacts: &Artifacts, gateway_address: &str, settings: &str) -> Result<(ServiceHost, String)> {
    let agent = artifacts.agent.display();
    let image = artifacts.image.display();
    let config = format!(
        "agent = '{agent}'\nimage = ['{image}']\ngateway-listen = '{gateway_address}'\n\
         ingress-listen = '127.0.0.1:0'\n{settings}\n"
    );
    let host = ServiceHost::staged(artifacts.clone())?;
    // A service does not inherit the proxy variables that the download of the kernel may need.
    host.operate(&format!("host prepare --agent {agent}"))?;
    let config = host.write("gateway.toml", &config)?;
    let installed = host.json(&format!(
        "service install gateway --no-backups --config-file {config} --cache {}",
        shared_cache()?.display()
    ))?;
    Ok((host, digest(&installed["current"])?))
}

fn deploy_site(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(SITE)?;
    kubectl.wait(&["deployment/site"], "--for=condition=Available")
}

/// An installed gateway whose cluster `shop` runs `site.yaml`.
struct Shop {
    host: ServiceHost,
    kubectl: Kubectl,
    ingress: Site,
    /// The digest of the installed release.
    release: String,
}

impl Shop {
    fn install(artifacts: &Artifacts, settings: &str) -> Result<Self> {
        let (host, release) = install_with_nodes(artifacts, "127.0.0.1:0", settings)?;
        Self::create(host, release, "")
    }

    fn create(host: ServiceHost, release: String, cluster_flags: &str) -> Result<Self> {
        host.operate(&format!("cluster create shop {cluster_flags}"))?;
        let kubectl = host.kubectl("shop")?;
        deploy_site(&kubectl)?;
        let ingress = Site::of_cluster(&host.root_kubectl("gateway").get("cluster/shop")?)?;
        Ok(Self { host, kubectl, ingress, release })
    }

    /// Runs `command`, and checks that an `exec` session continues in the old process while `release` serves.
    fn switch_with_session(&self, command: &str, release: &str) -> Result<()> {
        let old_server = self.host.process("gateway", "Server")?;
        let mut session = self.start_session()?;
        self.host.run(command)?.ok()?;
        self.host.expect_release(release)?;
        self.kubectl.run_ok(&["exec", "deployment/site", "--", "true"])?;
        expect_echo(&mut session, "the session has outlasted the upgrade")?;
        session.close_stdin();
        let (status, output) = session.wait(WAIT_TIMEOUT)?;
        ensure!(status.success(), "the session failed: {output}");
        ensure!(old_server.wait_ended(WAIT_TIMEOUT)?, "the old process has outlived its streams");
        Ok(())
    }

    fn start_traffic(&self) -> Result<Traffic> {
        let mut traffic = Traffic::start(Target::api(&self.kubectl)?)?;
        traffic.add_ingress(&self.kubectl, &self.ingress)?;
        let gateway = Target::plain(&self.host.site("gateway-url")?);
        traffic.add_page("the gateway", &gateway, &[Version::HTTP_11], ("/", "html"));
        traffic.expect_no_errors()?;
        Ok(traffic)
    }

    /// Starts an `exec` session that echoes its input.
    fn start_session(&self) -> Result<Streaming> {
        let mut session = self.kubectl.stream(&["exec", "-i", "deployment/site", "--", "cat"])?;
        expect_echo(&mut session, "the session has started")?;
        Ok(session)
    }
}

fn expect_echo(session: &mut Streaming, line: &str) -> Result<()> {
    session.write_stdin(&format!("{line}\n"))?;
    session.wait_for_output(line, WAIT_TIMEOUT).map(drop)
}

pub(crate) fn install_gateway(host: &ServiceHost) -> Result<Value> {
    let config = host.write("gateway.toml", "no-prepare = true\ngateway-listen = '127.0.0.1:0'\n")?;
    host.json(&format!("service install gateway --no-backups --config-file {config}"))
}

#[test]
fn install_is_idempotent_and_uninstall_keeps_the_data() -> Result<()> {
    let host = ServiceHost::staged(Artifacts::from_environment()?)?;
    let install_with = |config: &str| {
        host.run(&format!("service install gateway --no-backups --config-file {}", host.write("a.toml", config)?))
    };
    install_with("\ngateway_listen = 1")?.expect_error("a.toml:2: unknown key \"gateway_listen\"; did you mean")?;
    ensure!(!host.path("/").exists(), "an invalid configuration created files");
    let confinement = install_gateway(&host)?["confinement"].take();
    ensure!(confinement == microvm::Confinement::probe()?.name(), "install reports the confinement {confinement}");
    host.operate("cluster create kept")?;
    let server = host.process("gateway", "Server")?;
    ensure!(install_gateway(&host)?["changed"] == false, "a repeated installation changed something");
    install_with("hold = 'soon'")?.expect_error("a.toml:1: invalid value 'soon' for 'hold'")?;
    host.run("service install gateway --user nobody")?.expect_error("uninstall gateway")?;
    ensure!(host.process("gateway", "Server")?.id() == server.id(), "the server was restarted");

    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let message = install_with(&format!("no-prepare = true\ngateway-listen = '{}'", taken.local_addr()?))?
        .expect_error("the previous configuration was restored")?;
    ensure!(message.contains("free the port"), "the server's error is missing: {message}");

    host.with_bidder(|| {
        host.run("service rollback")?.expect_error("add `gateway` or `bidder`")?;
        let kubectl = host.root_kubectl("bidder");
        until("the bidder's HostProcess objects", WAIT_TIMEOUT, || Ok(kubectl.names(&["hostprocesses"])?.len() == 2))?;
        host.run("service uninstall bidder --purge")?.ok().map(drop)
    })?;

    let supervisor = host.process("gateway", "Supervisor")?;
    host.run("service uninstall gateway")?.ok()?;
    ensure!(supervisor.wait_ended(Duration::ZERO)?, "the supervisor is still running");
    ensure!(host.json("service uninstall gateway")?["wasInstalled"] == false, "the gateway is still installed");
    host.run("service install gateway")?.ok()?;
    ensure!(host.operate("cluster list")?.contains("kept"), "the cluster is lost");

    // With an external store, `store` is a file that names it.
    host.run("service uninstall gateway")?.ok()?;
    let (store, key_file) = (host.state("gateway").join("store"), host.state("gateway").join("encryption.key"));
    fs::remove_dir_all(&store)?;
    fs::write(&store, "postgres://database.test/clusters\n")?;
    host.run("service uninstall gateway --purge")?.expect_error("the external store cannot be read")?;
    fs::remove_file(key_file)?;
    let outcome = host.json("service uninstall gateway --purge")?;
    ensure!(outcome["kept"] == serde_json::json!([]) && !host.state("gateway").exists(), "files remain: {outcome}");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn upgrade_and_rollback_fail_no_request_and_restart_no_container() -> Result<()> {
        let settings = format!("load-balancer-ports = {}\ndrain-timeout = '10m'", free_port()?);
        let shop = Shop::install(&Artifacts::from_environment()?, &settings)?;
        let Shop { host, kubectl, release: first, .. } = &shop;
        let (root_kubectl, cache, next) = (host.root_kubectl("gateway"), shared_cache()?, host.next_release()?);
        expose_load_balancer(kubectl, "public")?;
        let balancer = Site::of_service(kubectl, "public")?;
        balancer.wait_for("/", 200, "version 1")?;
        let (container, vm) = (container_status(kubectl)?, host.process("gateway", "VM")?);
        let (traffic, mut load) = (shop.start_traffic()?, start_load(host)?);
        for (name, site) in [("the Ingress", shop.ingress.clone()), ("the LoadBalancer", balancer.clone())] {
            load.add(name, move || site.expect("/", 200, "version 1"));
        }
        let state = host.state("gateway");
        load.add("the gateway's socket", move || crate::gateway::socket::check_health(&state));
        let expect_serving = |release: &str| {
            host.expect_release(release)?;
            traffic.expect_no_errors()?;
            load.expect_no_errors()
        };

        shop.switch_with_session(&next.upgrade(), &next.sha256)?;
        expect_serving(&next.sha256)?;
        kubectl.run_ok(&["create", "configmap", "written-by-next"])?;

        let crashing = host.faulty_release("crashing", "echo 'a bug at startup'; exit 7")?;
        let message = host.run(&crashing.upgrade())?.expect_error("The switch was undone")?;
        ensure!(message.contains("exited with code 7") && message.contains("a bug at startup"), "{message}");
        expect_serving(&next.sha256)?;

        // The failed upgrade has not replaced the previous release.
        host.run("service rollback")?.ok()?;
        expect_serving(first)?;
        traffic.finish()?;
        host.crash_server()?;
        load.finish()?;

        kubectl.get("configmap/written-by-next")?;
        expect_same_container(kubectl, &container)?;
        ensure!(host.process("gateway", "VM")?.id() == vm.id(), "the VM was replaced");
        until("a clean audit", WAIT_TIMEOUT, || Ok(host.run("service audit")?.status.success()))
            .or_else(|_| host.run("service audit")?.ok().map(drop))?;
        let pids = |objects: &[Value]| {
            let mut pids: Vec<_> = objects.iter().map(|object| object["status"]["pid"].as_u64()).collect();
            pids.sort_unstable();
            pids
        };
        let listed: Vec<Value> = serde_json::from_value(host.json("service list")?["processes"].take())?;
        ensure!(listed.len() == 5, "expected the supervisor, the server, a VM, its network and its switch: {listed:?}");
        until("the HostProcess objects", WAIT_TIMEOUT, || {
            Ok(pids(&root_kubectl.list(&["hostprocesses"])?) == pids(&listed))
        })?;

        // Deleting the object of the VM replaces its node.
        let vm_object = host.processes("gateway", "VM")?.remove(0);
        let vm_name = vm_object["metadata"]["name"].as_str().context("the object has no name")?;
        root_kubectl.run_ok(&["delete", "--wait=false", "hostprocess", vm_name])?;
        ensure!(vm.wait_ended(WAIT_TIMEOUT)?, "the VM is still running");
        until("the next VM", WAIT_TIMEOUT, || Ok(host.process("gateway", "VM").is_ok()))?;
        let vm = host.process("gateway", "VM")?;

        // An inherited port closes with its Service, although the supervisor holds a duplicate.
        kubectl.run_ok(&["delete", "service/public"])?;
        until("the LoadBalancer's port to close", WAIT_TIMEOUT, || Ok(is_closed(&balancer)))?;
        host.run("service uninstall gateway")?.expect_error("--kill-vms")?;
        host.run("service uninstall gateway --purge --kill-vms")?.ok()?;
        ensure!(vm.wait_ended(Duration::ZERO)?, "the VM is still running");
        ensure!(cache.exists() && !host.state("gateway").exists(), "--purge must delete only the default directories");
        Ok(())
    }

    #[test]
    fn unusable_releases_are_refused_or_undone() -> Result<()> {
        let host = ServiceHost::staged(Artifacts::from_environment()?)?;
        let first = digest(&install_gateway(&host)?["current"])?;
        let (server, load) = (host.process("gateway", "Server")?, start_load(&host)?);
        host.run("service rollback")?.expect_error("no previous release")?;
        // Release 0.1.0 exits like this, because it does not know the command.
        let old = host.script("old", "echo 'error: unrecognized subcommand' >&2; exit 2")?;
        host.run(&format!("service upgrade --binary {} --sha256 {first}", old.path.display()))?
            .expect_error("has the SHA-256")?;
        host.run(&old.upgrade())?.expect_error("too old to run the gateway")?;
        let report = r#"{"version": "9.0.0", "stateFormat": 99, "privateClusters": true}"#;
        let check = format!(r#"case "$*" in *--check) echo '{report}'; exit;; esac"#);
        let newer = host.script("newer", &format!("{check}\nexec \"$PROGRAM\" \"$@\""))?;
        host.run(&newer.upgrade())?.expect_error("a rollback will need a backup")?;
        let report = r#"{"version": "0.1.4", "stateFormat": 2, "privateClusters": true}"#;
        let earlier = host.script("earlier", &format!("echo '{report}'"))?;
        host.run(&earlier.upgrade())?.expect_error("cannot open a cluster that blocks outbound connections")?;
        ensure!(host.process("gateway", "Server")?.id() == server.id(), "a refused release restarted the server");
        let releases = host.path("/opt/socialweb-computer/gateway/releases");
        ensure!(fs::read_dir(releases)?.count() == 1, "a refused release was kept");

        let hanging = host.faulty_release("hanging", "exec sleep 600")?;
        host.run(&format!("{} --timeout 1", hanging.upgrade()))?.expect_error("did not become ready within 1 s")?;
        host.expect_release(&first)?;

        host.run(&format!("{} --allow-format-change", newer.upgrade()))?.ok()?;
        // The script has executed another file than the release.
        let audit = host.run("service audit")?;
        ensure!(!audit.status.success() && audit.output.contains("which is not release 9.0.0"), "{audit:?}");
        let server = host.process("gateway", "Server")?;
        let message = host.run("service rollback")?.expect_error("but the state has format 99")?;
        ensure!(message.contains("service stop gateway") && message.contains("backup"), "no way out: {message}");
        // The flag does not override the previous release's own check of the store's header.
        let store = File::options().read(true).write(true).open(host.state("gateway").join("store/store.redb"))?;
        let mut format = [0; 4];
        store.read_exact_at(&mut format, STORE_FORMAT_OFFSET)?;
        store.write_all_at(&99_u32.to_be_bytes(), STORE_FORMAT_OFFSET)?;
        host.run("service rollback --allow-format-change")?.expect_error("the data file has format 99")?;
        ensure!(host.process("gateway", "Server")?.id() == server.id(), "a refused rollback restarted the server");
        load.finish()?;

        // The way out that the message describes. Restoring the header stands for restoring a backup.
        host.run("service stop gateway")?.ok()?;
        ensure!(is_closed(&host.site("address")?), "a stopped server's port is open");
        store.write_all_at(&format, STORE_FORMAT_OFFSET)?;
        host.run("service rollback --allow-format-change")?.ok()?;
        host.expect_release(&first)?;

        // An upgrade that is killed after it has moved the link leaves this state.
        let link = host.path("/opt/socialweb-computer/gateway/current");
        fs::remove_file(&link)?;
        std::os::unix::fs::symlink(Path::new("releases").join(&newer.sha256), &link)?;
        ensure!(
            digest(&host.json(&newer.upgrade())?["previous"])? == first,
            "the interrupted upgrade was not completed"
        );
        host.run("service uninstall gateway --purge")?.ok().map(drop)
    }

    #[test]
    fn a_release_that_cannot_open_private_clusters_is_refused() -> Result<()> {
        let host = ServiceHost::staged(Artifacts::from_environment()?)?;
        install_gateway(&host)?;
        let server = host.process("gateway", "Server")?;
        let check = r#"case "$*" in *--check) echo '{"version": "0.1.3", "stateFormat": 2}'; exit;; esac"#;
        let old = host.script("old", &format!("{check}\nexec \"$PROGRAM\" \"$@\""))?;
        for flag in ["", " --allow-format-change"] {
            host.run(&format!("{}{flag}", old.upgrade()))?.expect_error("it is too old")?;
        }
        ensure!(host.process("gateway", "Server")?.id() == server.id(), "a refused release restarted the server");
        host.run("service uninstall gateway --purge")?.ok().map(drop)
    }

    #[test]
    fn deleting_its_host_process_restarts_the_server_but_not_the_supervisor() -> Result<()> {
        let host = ServiceHost::staged(Artifacts::from_environment()?)?;
        install_gateway(&host)?;
        let (server, supervisor) = (host.process("gateway", "Server")?, host.process("gateway", "Supervisor")?);
        let kubectl = host.root_kubectl("gateway");
        until("the HostProcess objects", WAIT_TIMEOUT, || Ok(kubectl.names(&["hostprocesses"])?.len() == 2))?;
        for object in kubectl.list(&["hostprocesses"])? {
            let name = object["metadata"]["name"].as_str().context("the object has no name")?;
            kubectl.run_ok(&["delete", "--wait=false", "hostprocess", name])?;
        }
        ensure!(server.wait_ended(WAIT_TIMEOUT)?, "the server is still running");
        until("the next server", WAIT_TIMEOUT, || Ok(host.process("gateway", "Server").is_ok()))?;
        crate::applications::wait_for_event(&kubectl, "Restarting", "gateway-server")?;
        ensure!(host.process("gateway", "Supervisor")?.id() == supervisor.id(), "the supervisor was replaced");
        host.run("service uninstall gateway --purge")?.ok().map(drop)
    }
}

//! The hosts and the processes of one gateway and its market.
//!
//! The replicas listen on 127.0.0.2 and 127.0.0.3, behind a load balancer on 127.0.0.1. The network namespace is
//! private, so all ports are fixed.

use crate::balancer::Balancer;
use crate::disk::Disk;
use crate::gateway::{Session, with_timeout};
use crate::images::Images;
use crate::journal::RECOVERY_TIMEOUT;
use crate::moments::Ledger;
use crate::process::Process;
use crate::{Options, StoreKind, atproto_network, namespace};
use anyhow::{Context, Result, ensure};
use api::cluster_link::ClusterLink;
use atproto::{HttpClient, HttpOptions};
use controller_runtime::{Client, ClientOptions};
use e2e::cloud::TestCloud;
use e2e::gateway::{PASSWORD, block_on, output, string, xrpc_request};
use e2e::stores::Postgres;
use e2e::{Artifacts, SimulatedGuests};
use links::Ticket;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};
use server::ReplicaStatus;
use server_base::files;
use simulated_node::Simulator;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// Clients resolve the subdomains of `localhost` to loopback without DNS.
pub(crate) const DOMAIN: &str = "soak.localhost";
pub(crate) const BIDDER_HANDLES: [&str; 2] = ["bidder1.test", "bidder2.test"];
/// The account that checks each provider of nodes after a fault.
pub(crate) const PROBE_HANDLE: &str = "probe.test";

/// A replica logs this at the end of its start.
pub(crate) const READY_MESSAGE: &str = "serving address=";

const HTTPS_PORT: u16 = 443;
const API_PORT: u16 = 6443;
const LINK_RELAY_ADDRESS: &str = "127.0.0.1:3340";
/// The accounts must not reach it, because each step waits for its node.
const MAX_CLOUD_NODES: u32 = 200;
pub(crate) const ROOTS_FILE: &str = "roots.pem";
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

/// The market's timeouts are short, so that a lost node is replaced in well under a minute.
const REPLICA_FLAGS: [&str; 15] = [
    "--no-acme",
    "--no-prepare",
    "--allow-anyone",
    "--allow-unconfined-vms",
    "--gateway-rate-limit=10000",
    "--hold=1s",
    "--drain-timeout=2s",
    "--wake-timeout=5s",
    "--backup-interval=0",
    "--backup-keep-last=6",
    "--market-bid-window=5s",
    "--market-receipt-timeout=10s",
    "--market-release-timeout=15s",
    "--market-join-timeout=30s",
    "--market-grace-period=30s",
];

/// A replica or a bidder.
pub(crate) struct Host {
    pub(crate) process: Process,
    /// The state directory.
    pub(crate) disk: Disk,
    /// Runs the host's machines.
    pub(crate) simulator: Simulator,
}

impl Host {
    /// Returns a client with the operator's credential, on a new connection.
    pub(crate) fn operator(&self) -> Result<Client> {
        server_base::kubeconfig::client(&self.disk.path.join(files::ADMIN_KUBECONFIG))
    }

    /// Takes a backup, and returns its ID. It may take as long as a whole step.
    pub(crate) fn back_up(&self) -> Result<String> {
        let limits = ClientOptions { request_timeout: RECOVERY_TIMEOUT, ..ClientOptions::default() };
        let operator = self.operator()?.with_limits(limits);
        string(&block_on(operator.post_json::<Value>("/transfers/backups", &json!({})))?["backup"]["id"])
    }

    /// Calls `restoreCluster` as the operator, for the account of `owner`. It may take as long as a whole step.
    pub(crate) fn restore_for(&self, owner: &Session, mut input: Value) -> Result<Value> {
        input["subject"] = owner.call("getSession", &json!({}))?["did"].take();
        let (_, request) = xrpc_request(&"http://localhost".parse()?, "restoreCluster", &input)?;
        let unix_socket = Some(self.disk.path.join(files::GATEWAY_SOCKET));
        let http = HttpClient::new(HttpOptions { unix_socket, timeout: RECOVERY_TIMEOUT, ..HttpOptions::loopback() });
        output(&block_on(http.send(request))?)
    }
}

pub(crate) struct Deployment {
    pub(crate) directory: PathBuf,
    /// The program of `--program`.
    program: PathBuf,
    tenant_handles: Vec<String>,
    pub(crate) replicas: Vec<Host>,
    /// Whether the replicas run the program of `--gateway-program`, which may lack the newer features.
    pub(crate) has_other_gateway: bool,
    pub(crate) bidders: Vec<Host>,
    /// The plain VMs of each bidder.
    pub(crate) guests: Vec<SimulatedGuests>,
    pub(crate) cloud: TestCloud,
    pub(crate) images: Images,
    /// The directory `clusters` of all replicas.
    pub(crate) volumes: Disk,
    /// The directory of the backups.
    pub(crate) repository: Disk,
    pub(crate) ledger: Ledger,
    pub(crate) postgres: Option<Mutex<Postgres>>,
    pub(crate) atproto: Process,
    /// `None` if the leader hosts the link relay.
    pub(crate) link_relay: Option<Process>,
    balancer: Arc<Balancer>,
}

impl Deployment {
    /// Prepares the files and the processes in `directory`, and starts only PostgreSQL, the registry and the load balancer.
    pub(crate) fn new(directory: &Path, store: StoreKind, options: &Options) -> Result<Self> {
        let artifacts = Artifacts::from_environment()?;
        let program = options.program.as_ref().unwrap_or(&artifacts.program);
        let gateway_program = options.gateway_program.as_ref();
        namespace::prepare(directory, &["", "api.", "link.", "vms."].map(|label| format!("{label}{DOMAIN}")))?;
        write_certificates(directory)?;
        let path = |name: &str| directory.join(name).display().to_string();
        let volumes = Disk::create(directory.join("volumes"))?;
        let repository = Disk::create(directory.join("backups"))?;
        let mut shared_flags = atproto_network::flags();
        shared_flags.push(format!("--link-relay-ca={}", path("ingress.crt")));
        shared_flags.push(format!("--agent={}", artifacts.agent.display()));
        let mut replica_flags = vec![
            format!("--domain={DOMAIN}"),
            format!("--control-plane-endpoint=127.0.0.1:{API_PORT}"),
            format!("--backup-to={}", path("backups")),
            format!("--encryption-key-file={}", path("key")),
        ];
        replica_flags.extend(REPLICA_FLAGS.map(String::from));
        let cloud = TestCloud::simulated()?;
        let images = Images::start(directory)?;
        if gateway_program.is_none() {
            replica_flags.push(images.serve_flag());
            replica_flags.extend(cloud.serve_flags("digitalocean", MAX_CLOUD_NODES));
            replica_flags.extend(["--cloud-all-accounts", "--cloud-grace-period=30s"].map(String::from));
            // The window is short, so that moments expire even in a run of one minute.
            replica_flags.extend(["--backup-continuous", "--backup-window=30s"].map(String::from));
        }
        for service in ["gateway", "ingress"] {
            replica_flags.push(format!("--{service}-tls-cert={}.crt", path(service)));
            replica_flags.push(format!("--{service}-tls-key={}.key", path(service)));
        }
        let generated = Command::new(program).args(["admin", "key", "generate", &path("key")]).output()?;
        ensure!(generated.status.success(), "cannot generate a key: {}", String::from_utf8_lossy(&generated.stderr));

        let mut postgres = None;
        let mut link_relay = None;
        let mut replica_count = 1;
        if store == StoreKind::Postgres {
            let server = Postgres::start()?;
            replica_flags.push(format!("--store={}", server.url()));
            postgres = Some(Mutex::new(server));
            replica_count = 2;
            shared_flags.push(format!("--link-relay=https://link.{DOMAIN}"));
        } else {
            let mut command = Command::new(program);
            command.args(["relay", "link", "--listen", LINK_RELAY_ADDRESS]);
            link_relay = Some(Process::new("link-relay", command, directory, LINK_RELAY_ADDRESS)?);
            shared_flags.push(format!("--link-relay=http://{LINK_RELAY_ADDRESS}"));
        }

        let mut replicas = Vec::new();
        for index in 0..replica_count {
            let ip = replica_ip(index);
            let mut command = Command::new(gateway_program.unwrap_or(program));
            command.arg("serve").args(&shared_flags).args(&replica_flags).arg(format!("--listen={ip}:{API_PORT}"));
            command.args(["gateway", "ingress"].map(|service| format!("--{service}-listen={ip}:{HTTPS_PORT}")));
            let has_local_nodes = gateway_program.is_none();
            let host = new_host(directory, &format!("replica{}", index + 1), command, READY_MESSAGE, has_local_nodes)?;
            std::os::unix::fs::symlink(&volumes.path, host.disk.path.join("clusters"))?;
            replicas.push(host);
        }

        fs::write(directory.join("password"), PASSWORD)?;
        let mut bidders = Vec::new();
        let mut guests = Vec::new();
        for handle in BIDDER_HANDLES {
            let mut command = Command::new(program);
            command.args(["bidder", "run", "--cpus=256", "--memory=512Gi", "--disk=1Ti", "--pds-write-limits=none"]);
            command.args(&shared_flags).args(["--account", handle, "--password-file", &path("password")]);
            let name = handle.trim_end_matches(".test");
            command.args(["--state-dir", &path(name)]);
            guests.push(SimulatedGuests::new(&directory.join(format!("{name}-machines")), program)?);
            bidders.push(new_host(directory, name, command, "the bidder is ready", true)?);
        }

        let mut command = Command::new(std::env::current_exe()?);
        command.arg(format!("--accounts={}", options.accounts)).arg("atproto-network").arg(directory);
        let atproto = Process::new("atproto", command, directory, atproto_network::READY_MESSAGE)?;
        let balancer =
            block_on(Balancer::start(&[HTTPS_PORT, API_PORT], (0..replica_count).map(replica_ip).collect()))?;
        let deployment = Self {
            directory: directory.to_owned(),
            program: program.clone(),
            tenant_handles: options.tenant_handles(),
            replicas,
            has_other_gateway: gateway_program.is_some(),
            bidders,
            guests,
            cloud,
            images,
            volumes,
            repository,
            ledger: Ledger::default(),
            postgres,
            atproto,
            link_relay,
            balancer,
        };
        for simulator in deployment.simulators() {
            simulator.set_image_resolver(e2e::simulated_images::resolve);
        }
        Ok(deployment)
    }

    /// Returns a command that runs the program on a host, as its operator would.
    pub(crate) fn command_on(&self, host: &Host) -> Command {
        let mut command = Command::new(&self.program);
        set_host_variables(&mut command, &self.directory, &host.disk);
        command
    }

    /// The handles of the accounts that use the gateway. The last one is that of the probe.
    pub(crate) fn user_handles(&self) -> impl Iterator<Item = &str> {
        self.tenant_handles.iter().map(String::as_str).chain([PROBE_HANDLE])
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.replicas.iter().chain(&self.bidders)
    }

    /// The simulators of all hosts and of the cloud.
    pub(crate) fn simulators(&self) -> impl Iterator<Item = &Simulator> {
        self.hosts().map(|host| &host.simulator).chain(self.cloud.nodes.as_deref())
    }

    /// All processes but PostgreSQL, in the order of their first start.
    pub(crate) fn processes(&self) -> impl Iterator<Item = &Process> {
        [&self.atproto].into_iter().chain(&self.link_relay).chain(self.hosts().map(|host| &host.process))
    }

    /// Returns `None` if no replica responds with the gateway's ticket.
    pub(crate) fn read_ticket(&self) -> Option<Ticket> {
        self.replicas.iter().find_map(|host| {
            let link = block_on(host.operator().ok()?.get::<ClusterLink>("", "apiserver")).ok()??;
            link.status.ticket.parse().ok()
        })
    }

    /// The index of the replica that has last reported itself as the leader.
    pub(crate) fn leader(&self) -> usize {
        let is_leader = |replica: &Host| {
            let json = fs::read(replica.disk.path.join(files::REPLICAS)).unwrap_or_default();
            let statuses: Vec<ReplicaStatus> = serde_json::from_slice(&json).unwrap_or_default();
            statuses.iter().any(|status| status.local && status.leader)
        };
        self.replicas.iter().position(is_leader).unwrap_or(0)
    }

    /// Kills the processes and unmounts the disks. With `keeps_state`, their files are copied to the directory.
    pub(crate) fn stop(self, keeps_state: bool) -> Result<()> {
        self.processes().try_for_each(Process::kill)?;
        for disk in self.hosts().map(|host| &host.disk).chain([&self.volumes, &self.repository]) {
            if keeps_state {
                Command::new("cp").arg("-a").arg(&disk.path).arg(disk.path.with_extension("state")).status()?;
            }
            disk.unmount()?;
        }
        namespace::restore_hosts()
    }

    /// Requests `/readyz` of a replica, and passes the result to the load balancer.
    pub(crate) fn check_health(&self, index: usize) -> Result<()> {
        let replica = &self.replicas[index];
        let result = replica.operator().and_then(|client| with_timeout(HEALTH_TIMEOUT, client.get_text("/readyz")));
        self.balancer.set_health(replica_ip(index), result.is_ok());
        result.map(drop).with_context(|| format!("{} is not ready", replica.process.name))
    }
}

fn replica_ip(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, 2 + u8::try_from(index).expect("there are few replicas"))
}

fn new_host(
    directory: &Path,
    name: &str,
    mut command: Command,
    ready_message: &'static str,
    has_machines: bool,
) -> Result<Host> {
    let disk = Disk::create(directory.join(name))?;
    let machines = directory.join(format!("{name}-machines"));
    let simulator = Simulator::start(&machines)?;
    if has_machines {
        command.arg("--test-simulated-nodes").arg(&machines);
    }
    set_host_variables(&mut command, directory, &disk);
    Ok(Host { process: Process::new(name, command, directory, ready_message)?, disk, simulator })
}

fn set_host_variables(command: &mut Command, directory: &Path, disk: &Disk) {
    command.env("SOCIALWEB_STATE", &disk.path).env("SOCIALWEB_CACHE", directory.join("cache"));
    command.env("SSL_CERT_FILE", directory.join(ROOTS_FILE));
}

/// Writes a self-signed certificate for the gateway, and one for its other host names.
fn write_certificates(directory: &Path) -> Result<()> {
    let gateway_names = vec![DOMAIN.to_owned()];
    let ingress_names = vec![format!("*.{DOMAIN}"), format!("*.vms.{DOMAIN}")];
    let mut roots = String::new();
    for (service, names) in [("gateway", gateway_names), ("ingress", ingress_names)] {
        let issued = rcgen::generate_simple_self_signed(names)?;
        fs::write(directory.join(format!("{service}.crt")), issued.cert.pem())?;
        fs::write(directory.join(format!("{service}.key")), issued.signing_key.serialize_pem())?;
        roots.push_str(&issued.cert.pem());
    }
    Ok(fs::write(directory.join(ROOTS_FILE), roots)?)
}

/// Returns the certificates of the deployment in `directory`.
pub(crate) fn read_roots(directory: &Path) -> Result<Vec<CertificateDer<'static>>> {
    Ok(CertificateDer::pem_file_iter(directory.join(ROOTS_FILE))?.collect::<Result<_, _>>()?)
}

//! Tests a bidder's plain VMs and their guest agent, without a VM.
//!
//! The bidder (the host) runs in this process with a fake VM provider. The test writes the files of a VM's cloud-config
//! into a directory, and runs the real guest programs on that directory.

mod guest_events;

use super::{Fixture, GRANTED_AUDIENCE};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use compute_api::{MachineId, ProvisionError, VmEndReason, VmProvider, VmRequest, VmState};
use e2e::gateway::block_on;
use e2e::market::{Launch, LinkRelay};
use e2e::{Artifacts, WAIT_TIMEOUT, until};
use market_protocol::RecordType;
use market_protocol::bidder::guest::BIND_SECRET_PATH;
use market_protocol::cloud_config::CloudConfig;
use market_protocol::records::guest::Image;
use market_protocol::records::{TerminationReason, Vm};
use market_protocol::requester::{Spec, Step};
use parking_lot::Mutex;
use ssh_key::private::Ed25519Keypair;
use ssh_key::{HashAlg, LineEnding, PrivateKey};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use transport::tcp::Acceptor;

#[derive(Default)]
struct FakeVms {
    vms: Mutex<BTreeMap<MachineId, (VmRequest, VmState)>>,
    /// The grace period with which each VM was stopped.
    stops: Mutex<BTreeMap<MachineId, Duration>>,
}

#[async_trait]
impl VmProvider for FakeVms {
    fn boots_other_images(&self) -> bool {
        false
    }

    async fn start_vm(&self, request: &VmRequest) -> Result<(), ProvisionError> {
        self.vms.lock().insert(request.id.clone(), (request.clone(), VmState::Running));
        Ok(())
    }

    async fn observe_vm(&self, id: &MachineId) -> VmState {
        self.vms.lock().get(id).map_or(VmState::NotFound, |(_, state)| state.clone())
    }

    async fn stop_vm(&self, id: &MachineId, grace_period: Duration) -> Result<(), String> {
        self.vms.lock().remove(id);
        self.stops.lock().entry(id.clone()).or_insert(grace_period);
        Ok(())
    }

    async fn list_vms(&self) -> Result<Vec<MachineId>, String> {
        Ok(self.vms.lock().keys().cloned().collect())
    }
}

impl FakeVms {
    fn start_bidder(self: &Arc<Self>, link_options: links::Options) -> Result<Fixture> {
        let general_vms = bidder::GeneralVms { provider: self.clone(), check_host: Box::new(|_| Ok(())) };
        Fixture::with_general_vms(Some(general_vms), link_options)
    }

    fn rent(&self, fixture: &Fixture, name: &str) -> Result<VmRequest> {
        request(fixture, name, "#cloud-config\nruncmd: [echo hello]\n")?;
        let contract = fixture.wait_for(name, |contract| contract.step() == Step::Receipt)?;
        let id = MachineId(contract.winner.and_then(|winner| winner.receipt).unwrap().uri.rkey.to_string());
        until("the VM", WAIT_TIMEOUT, || Ok(self.vms.lock().contains_key(&id)))?;
        Ok(self.vms.lock()[&id].0.clone())
    }

    fn wait_for_stop(&self, id: &MachineId) -> Result<Duration> {
        until("the VM's stop", WAIT_TIMEOUT, || Ok(self.stops.lock().contains_key(id)))?;
        Ok(self.stops.lock()[id])
    }
}

/// Requests a VM of the default size, which is half of the bidder's capacity.
fn request(fixture: &Fixture, name: &str, user_data: &str) -> Result<()> {
    let mut spec = Spec::new(name.into(), Vm { role: name.into(), user_data: user_data.into(), ..Vm::default() });
    spec.token_audiences.push(GRANTED_AUDIENCE.into());
    Ok(block_on(fixture.contracts.request(&fixture.tenant, spec, BTreeMap::new()))?)
}

/// The file system of a guest.
struct GuestRoot {
    directory: TempDir,
    program: PathBuf,
}

/// A guest program. Dropping it kills the process.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl GuestRoot {
    fn new(artifacts: &Artifacts, request: &VmRequest) -> Result<Self> {
        let root = Self { directory: tempfile::tempdir()?, program: artifacts.program.clone() };
        let config = CloudConfig::parse(request.user_data.expose())?;
        config.file_paths().try_for_each(|path| root.write(path, config.file(path).unwrap()))?;
        fs::create_dir(root.path("/run"))?;
        Ok(root)
    }

    fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join(path.trim_start_matches('/'))
    }

    fn write(&self, path: &str, content: &str) -> Result<()> {
        fs::create_dir_all(self.path(path).parent().unwrap())?;
        Ok(fs::write(self.path(path), content)?)
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg0(words[0]).args(&words[1..]).env("SOCIALWEB_GUEST_ROOT", self.directory.path());
        command.env_remove("IROH_SECRET");
        command
    }

    /// Returns the output of a successful command, or the error output of a failed one.
    fn run(&self, words: &[&str]) -> Result<Result<String, String>> {
        let output = self.command(words).output()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok(if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) })
    }

    /// Starts `dumbpipe listen-tcp`, and returns the ticket that it prints.
    fn listen(&self, target: &str, secret: Option<&str>) -> Result<(Running, links::Ticket)> {
        let (log, mut command) =
            (self.path("/dumbpipe.log"), self.command(&["dumbpipe", "listen-tcp", "--host", target]));
        command.envs(secret.map(|secret| ("IROH_SECRET", secret)));
        let process = Running(command.stderr(File::create(&log)?).spawn()?);
        let ticket = || -> Result<Option<String>> {
            let text = fs::read_to_string(&log)?;
            ensure!(!text.contains("error:"), "dumbpipe failed: {text}");
            Ok(text.lines().find_map(|line| line.strip_prefix("dumbpipe connect-tcp ")).map(String::from))
        };
        until("a ticket", WAIT_TIMEOUT, || Ok(ticket()?.is_some()))?;
        Ok((process, ticket()?.context("no ticket")?.parse()?))
    }
}

#[test]
fn the_guest_programs_make_a_vm_reachable_and_identify_it() -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &Launch::default())?;
    let link_options = links::Options { relays: vec![relay.url.parse()?], ..links::Options::default() };
    let vms = Arc::<FakeVms>::default();
    let fixture = vms.start_bidder(link_options.clone())?;
    let request = vms.rent(&fixture, "web")?;
    assert_eq!((request.hostname.as_str(), request.cpus, request.memory_mib), ("web", 2, 4096));
    let guest = GuestRoot::new(&artifacts, &request)?;
    let contract_file = fs::read(guest.path("/root/secrets/publicdomainrelay.com/market/accept.json"))?;
    let vm: market_protocol::Record =
        serde_json::from_value(serde_json::from_slice::<serde_json::Value>(&contract_file)?["vm"].take())?;
    assert_eq!(market_protocol::Record::from_value(vm.uri.clone(), vm.value.clone())?, vm, "the record is altered");

    guest.write("/etc/swc-image", "test image\nsecond line\n")?;

    // The agent waits for the host key and for a valid address.
    let _agent = Running(guest.command(&["socialweb-guest-agent", "run"]).spawn()?);
    guest.write("/run/guest-fqdn", "not a ticket\n")?;
    let host_key = PrivateKey::from(Ed25519Keypair::from_seed(&atproto::random_bytes()));
    guest.write("/etc/ssh/ssh_host_ed25519_key", &host_key.to_openssh(LineEnding::LF)?)?;
    let server = block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let target = server.local_addr()?.to_string();
    let (first_dumbpipe, ticket) = guest.listen(&target, None)?;
    assert_eq!(ticket, links::Ticket::new(ticket.id(), link_options.relays.clone()));
    guest.write("/run/guest-fqdn", &format!("iroh://{ticket}\n"))?;
    let contract = fixture.wait_for("web", |contract| contract.step() == Step::Held)?;
    let winner = contract.winner.as_ref().unwrap();
    assert_eq!(winner.address(), Some(format!("iroh://{ticket}").as_str()));
    assert_eq!(winner.host_keys[0].fingerprint, host_key.fingerprint(HashAlg::Sha256).to_string());
    let host = fixture.network.account("host.test")?;
    until("the image's marker", WAIT_TIMEOUT, || Ok(!host.records(Image::NSID)?.is_empty()))?;
    assert_eq!(host.records(Image::NSID)?[0]["value"]["marker"], "test image");
    until("the bind secret's removal", WAIT_TIMEOUT, || Ok(!guest.path(BIND_SECRET_PATH).exists()))?;

    // The published address still works after a restart.
    drop(first_dumbpipe);
    let (_dumbpipe, second_ticket) = guest.listen(&target, None)?;
    assert_eq!(second_ticket, ticket);
    // Another implementation's node reaches its cluster through `connect-tcp`.
    let local_address = format!("127.0.0.1:{}", test_support::reserve_ports(1));
    let connect = ["dumbpipe", "connect-tcp", "--addr", &local_address, &ticket.to_string()];
    let _connector = Running(guest.command(&connect).spawn()?);
    let mut socket = None;
    until("the port of connect-tcp", WAIT_TIMEOUT, || {
        socket = std::net::TcpStream::connect(&local_address).ok();
        Ok(socket.is_some())
    })?;
    let greet = async { Acceptor::new(&server, "the test server").accept().await.0.write_all(b"hello").await };
    block_on(async { tokio::time::timeout(WAIT_TIMEOUT, greet).await })??;
    let socket = socket.context("no connection")?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    assert_eq!(std::io::read_to_string(socket)?, "hello");
    let key_only = links::Ticket::new(ticket.id(), []).to_string();
    let error = guest.run(&["dumbpipe", "connect-tcp", "--addr", "127.0.0.1:0", &key_only])?.unwrap_err();
    ensure!(error.contains("--link-discovery"), "{error}");
    let exchange = async {
        let client = links::Endpoint::bind(links::SecretKey::generate(), link_options).await?.client(ticket);
        let mut stream = client.open(links::dumbpipe::ALPN).await?;
        Acceptor::new(&server, "the test server").accept().await.0.write_all(b"banner").await?;
        let mut received = String::new();
        stream.read_to_string(&mut received).await?;
        anyhow::Ok(received)
    };
    assert_eq!(block_on(async { tokio::time::timeout(WAIT_TIMEOUT, exchange).await })??, "banner");
    let (_, keyed_ticket) = guest.listen(&target, Some(&"07".repeat(32)))?;
    assert_eq!(keyed_ticket.id(), links::SecretKey::from_bytes(&[7; 32]).public());
    let error = guest.listen(&target, Some("short")).map(drop).unwrap_err().to_string();
    ensure!(error.contains("IROH_SECRET must be"), "{error}");

    // The command logs in again if the stored login token is no longer valid.
    guest.write("/root/secrets/openbao/token", "expired")?;
    let token = guest.run(&["socialweb-guest-agent", "token", GRANTED_AUDIENCE])?.unwrap();
    block_on(fixture.contracts.network().verify_workload_token(&token, &contract, GRANTED_AUDIENCE))?;
    let error = guest.run(&["socialweb-guest-agent", "token", "api://other?actx=test"])?.unwrap_err();
    ensure!(error.contains("has not granted this audience"), "{error}");

    block_on(fixture.contracts.release("web"))?;
    assert_eq!(vms.wait_for_stop(&request.id)?, Duration::from_secs(100));
    relay.teardown()
}

#[test]
fn general_vms_share_capacity_with_nodes_and_report_why_they_ended() -> Result<()> {
    let vms = Arc::<FakeVms>::default();
    let fixture = vms.start_bidder(links::testing::options())?;
    let decline = |name: &str, user_data: &str| -> Result<market::Error> {
        request(&fixture, name, user_data)?;
        let mut declined = fixture.wait_for(name, |contract| !contract.declined.is_empty())?.declined;
        block_on(fixture.contracts.release(name))?;
        Ok(declined.pop_first().unwrap().1)
    };
    let error = decline("tool", "#cloud-config\nwrite_files: [{path: /etc/socialweb-computer/guest-tools/vim}]\n")?;
    ensure!(error.kind == market::ErrorKind::Unservable && error.to_string().contains("guest tool"), "{error}");
    let error = decline("foreign-node", "#cloud-config\nwrite_files: [{path: /etc/socialweb/node/join.json}]\n")?;
    ensure!(error.kind == market::ErrorKind::Unservable && error.to_string().contains("no public URL"), "{error}");

    let node = fixture.rent("node")?;
    node.log_in()?;
    for (name, reason, expected) in [
        ("oom", VmEndReason::OutOfMemory, TerminationReason::Oom),
        ("reboot", VmEndReason::HostReboot, TerminationReason::HostReboot),
    ] {
        let id = vms.rent(&fixture, name)?.id;
        vms.vms.lock().get_mut(&id).unwrap().1 = VmState::Ended { reason, message: String::new() };
        let winner = fixture.wait_for(name, |contract| contract.outcome.is_some())?.winner.unwrap();
        assert_eq!(winner.termination.unwrap().reason, expected);
    }

    let booting = vms.rent(&fixture, "booting")?;
    assert_eq!(decline("excess", "#cloud-config\n{}\n")?.kind, market::ErrorKind::CapacityExceeded);
    for (name, id) in [("booting", &booting.id), ("node", &node.request.id)] {
        block_on(fixture.contracts.release(name))?;
        assert_eq!(vms.wait_for_stop(id)?, Duration::ZERO, "{name}");
    }
    Ok(())
}

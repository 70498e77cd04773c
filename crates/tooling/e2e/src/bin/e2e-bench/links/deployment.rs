//! Starts PostgreSQL, a link relay, an AT Protocol network, the bidders and the replicas, all on loopback.

use super::simulator::SimulatorProcess;
use anyhow::{Context, Result, ensure};
use e2e::gateway::GatewayEnv;
use e2e::ingress::free_port;
use e2e::market::{Bidder, Launch, LinkRelay, Network};
use e2e::replication::{SharedFiles, wait_until_balanced};
use e2e::stores::Postgres;
use e2e::{Artifacts, Mode, TestEnv};
use replicas::{Shard, Shards};
use server::ReplicaStatus;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

pub(super) const REPLICAS: usize = 3;
const NODES_PER_BIDDER: u16 = 250;
/// The benchmark does not refresh its sessions at the PDS.
const TOKEN_LIFETIME: Duration = Duration::from_hours(24);

pub(super) struct Deployment {
    pub(super) replicas: Vec<Replica>,
    /// The shards of each replica at the start.
    pub(super) shards: Vec<Shards>,
    pub(super) hosts: Vec<Host>,
    pub(super) relay: LinkRelay,
    pub(super) network: Network,
    pub(super) postgres: Postgres,
    pub(super) postgres_pid: u32,
    _shared_files: SharedFiles,
}

pub(super) struct Replica {
    /// Its URL leads to the first replica.
    pub(super) gateway: GatewayEnv,
    pub(super) addresses: Addresses,
}

#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) api: SocketAddr,
    pub(super) ingress: SocketAddr,
    gateway: SocketAddr,
}

/// A bidder and its nodes.
pub(super) struct Host {
    pub(super) bidder: Bidder,
    pub(super) simulator: SimulatorProcess,
}

impl Deployment {
    pub(super) fn start(nodes: u16, serve_flags: &[String]) -> Result<Self> {
        let artifacts = Artifacts::from_environment()?;
        let postgres = Postgres::start()?;
        let pid_file = postgres.execute("SELECT pg_read_file('postmaster.pid')")?;
        let postgres_pid = pid_file.lines().next().context("postmaster.pid is empty")?.parse()?;
        let network =
            Network::local_with(Ipv4Addr::LOCALHOST, |options| options.access_token_lifetime = TOKEN_LIFETIME)?;
        let relay_launch = Launch::with_flags(&["--max-clients=16384"]);
        let relay = LinkRelay::start(&artifacts, Ipv4Addr::LOCALHOST.into(), &relay_launch)?;
        let mut flags = network.flags();
        // With a firehose, every bidder would examine every request.
        flags.retain(|flag| !flag.starts_with("--market-relay="));
        flags.push(format!("--link-relay={}", relay.url));
        let start_host = |index| Host::start(&artifacts, &network, index, &flags);
        let hosts = (0..nodes.div_ceil(NODES_PER_BIDDER)).map(start_host).collect::<Result<Vec<_>>>()?;

        let shared_files = SharedFiles::create()?;
        let addresses = (0..REPLICAS).map(|_| Addresses::reserve()).collect::<Result<Vec<_>>>()?;
        flags.extend(hosts.iter().map(|host| format!("--market-bidder={}", host.bidder.account.did)));
        flags.extend([
            format!("--store={}", postgres.url()),
            shared_files.key_flag(),
            format!("--control-plane-endpoint={}", addresses[0].api),
            format!("--public-url=http://{}", addresses[0].gateway),
            // The default depends on the host's memory.
            "--link-max-connections=32768".into(),
            // All tenants and bidders have one address.
            "--gateway-rate-limit=10000".into(),
        ]);
        flags.extend(["--allow-anyone", "--max-local-nodes=0", "--no-prepare"].map(String::from));
        flags.extend_from_slice(serve_flags);
        let start_replica = |addresses| Replica::start(&artifacts, &shared_files, addresses, &flags);
        let replicas = addresses.into_iter().map(start_replica).collect::<Result<Vec<_>>>()?;
        let envs: Vec<_> = replicas.iter().map(Replica::env).collect();
        wait_until_balanced(&envs)?;
        let shards = envs.into_iter().map(read_shards).collect::<Result<_>>()?;
        Ok(Self { replicas, shards, hosts, relay, network, postgres, postgres_pid, _shared_files: shared_files })
    }

    pub(super) fn gateway(&self) -> &GatewayEnv {
        &self.replicas[0].gateway
    }

    /// The index of the replica that owned a shard at the start.
    pub(super) fn initial_owner(&self, shard: Shard) -> Result<usize> {
        self.shards.iter().position(|shards| shards.contains(shard)).context("a shard has no owner")
    }

    /// Fails if a running replica has lost a shard that it owned at the start.
    pub(super) fn check_no_lost_shards(&self) -> Result<()> {
        for (index, replica) in self.running_replicas() {
            let lost = self.shards[index] - read_shards(replica)?;
            ensure!(lost.is_empty(), "replica {index} has lost {} shards; its lease may have expired", lost.len());
        }
        Ok(())
    }

    /// The replicas that the benchmark has not killed, with their indexes.
    pub(super) fn running_replicas(&self) -> impl Iterator<Item = (usize, &TestEnv)> {
        self.replicas.iter().map(Replica::env).enumerate().filter(|(_, env)| env.pid().is_ok())
    }

    pub(super) fn save_logs(&self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory)?;
        for (index, replica) in self.replicas.iter().enumerate() {
            fs::copy(replica.env().directory().join("serve.log"), directory.join(format!("replica-{index}.log")))?;
        }
        for (index, host) in self.hosts.iter().enumerate() {
            fs::write(directory.join(format!("bidder-{index}.log")), host.bidder.log())?;
            fs::copy(host.simulator.log_file(), directory.join(format!("nodes-{index}.log")))?;
        }
        Ok(())
    }

    /// Stops all processes without ending the contracts.
    pub(super) fn teardown(self) -> Result<()> {
        self.hosts.into_iter().try_for_each(|host| host.bidder.teardown())?;
        self.replicas.into_iter().try_for_each(|replica| replica.gateway.env.discard())?;
        self.relay.teardown()
    }
}

/// Reads a replica's shards from its state directory, because the command `status` also lists every account's clusters.
pub(super) fn read_shards(replica: &TestEnv) -> Result<Shards> {
    let file = replica.directory().join("state").join(server_base::files::REPLICAS);
    let members: Vec<ReplicaStatus> = serde_json::from_slice(&fs::read(file)?)?;
    Ok(members.iter().find(|member| member.local).context("a replica has lost its lease")?.shards)
}

impl Addresses {
    fn reserve() -> Result<Self> {
        let reserve = || free_port().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        Ok(Self { api: reserve()?, ingress: reserve()?, gateway: reserve()? })
    }
}

impl Replica {
    fn start(artifacts: &Artifacts, files: &SharedFiles, addresses: Addresses, flags: &[String]) -> Result<Self> {
        let own_flags = [
            format!("--listen={}", addresses.api),
            format!("--ingress-listen={}", addresses.ingress),
            format!("--gateway-listen={}", addresses.gateway),
        ];
        let flags: Vec<&str> = own_flags.iter().chain(flags).map(String::as_str).collect();
        let mut env = TestEnv::without_server(artifacts.clone(), &flags)?;
        env.set_mode(Mode::ChildProcess)?;
        files.start_replica(&env, None)?;
        Ok(Self { gateway: GatewayEnv::connect(env)?, addresses })
    }

    pub(super) fn env(&self) -> &TestEnv {
        &self.gateway.env
    }
}

impl Host {
    fn start(artifacts: &Artifacts, network: &Network, index: u16, flags: &[String]) -> Result<Self> {
        let simulator = SimulatorProcess::start()?;
        // The clusters do not divide evenly among the bidders.
        let capacity = 2 * NODES_PER_BIDDER;
        let launch = Launch::with_flags(&[
            &simulator.bidder_flag(),
            &format!("--cpus={capacity}"),
            &format!("--memory={capacity}Gi"),
            &format!("--disk={}Gi", 20 * capacity),
            "--pds-write-limits=none",
        ]);
        let account = network.account(&format!("bidder{index}.test"))?;
        Ok(Self { bidder: Bidder::with_password(artifacts, account, &launch.with_defaults(flags))?, simulator })
    }
}

//! A gateway of two replicas on PostgreSQL, and its bidders. Each has a network namespace of its own.
//!
//! The gateway and the Ingress proxy serve plain HTTP only on loopback. Their load balancers therefore listen on the
//! hub's loopback address, and connect from inside a replica's namespace.

use crate::replicas::fleet::{clients_of, own_shards};
use crate::replicas::proxy::Proxy;
use anyhow::{Context, Result, bail};
use api::account::workspace_name;
use controller_runtime::Client;
use e2e::gateway::{Credential, GatewayEnv, string};
use e2e::hosts::{HUB_IP, Host, Hub};
use e2e::market::{Account, Launch, LinkRelay, Market, MarketOptions, Network};
use e2e::replication::SharedFiles;
use e2e::stores::Postgres;
use e2e::{Artifacts, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use replicas::{Shard, Shards};
use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

const API_PORT: u16 = 6443;
const GATEWAY_PORT: u16 = 8000;
const INGRESS_PORT: u16 = 8080;
/// Half of the accounts fit, so this many never fail to.
const MAX_ACCOUNTS: usize = 40;

/// The relation between the replica that owns the tenant's account and the leader, which new nodes dial first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Leader,
    Follower,
}

pub(super) struct Deployment {
    /// Its gateway is the first replica.
    pub(super) market: Market,
    second_replica: TestEnv,
    /// The hosts of the replicas.
    pub(super) hosts: [Host; 2],
    balancers: [Proxy; 3],
    _bidder_hosts: Vec<Host>,
    _store_proxy: Proxy,
    pub(super) postgres: RefCell<Postgres>,
    _shared_files: SharedFiles,
}

pub(super) struct Tenant {
    pub(super) account: Account,
    pub(super) session: Credential,
    shard: Shard,
}

impl Deployment {
    /// `flags` are passed to both replicas. Each bidder has capacity for one node.
    pub(super) fn start(hub: &Hub, bidder_count: u8, flags: &[&str]) -> Result<Self> {
        let artifacts = Artifacts::from_environment()?;
        Self::start_with_programs(hub, [&artifacts; 2], bidder_count, flags)
    }

    /// Like [`Self::start`], with the programs of each replica. The bidders and the link relay run this release.
    pub(super) fn start_with_programs(
        hub: &Hub,
        programs: [&Artifacts; 2],
        bidder_count: u8,
        flags: &[&str],
    ) -> Result<Self> {
        let artifacts = Artifacts::from_environment()?;
        let hosts = [hub.add_public_host(1, &[API_PORT])?, hub.add_public_host(2, &[API_PORT])?];
        let bidder_hosts = (0..bidder_count).map(|index| hub.add_host(11 + index)).collect::<Result<Vec<_>>>()?;
        let postgres = Postgres::start()?;
        let store_proxy = Proxy::listen(TcpListener::bind((HUB_IP, 0))?, Arc::default(), |to| TcpStream::connect(to))?;
        store_proxy.set_backends(vec![postgres.address()]);
        let balancers = [
            Proxy::listen(bind_loopback(API_PORT)?, Arc::default(), |to| TcpStream::connect(to))?,
            balance_loopback_port(&hosts, GATEWAY_PORT)?,
            balance_loopback_port(&hosts, INGRESS_PORT)?,
        ];
        balancers.iter().for_each(|balancer| balancer.set_backends(vec![api_address(&hosts[0])]));

        let shared = SharedFiles::create()?;
        let replica_flags = [
            &format!("--store={}", postgres.url_for(&[store_proxy.address], "renting")),
            &shared.key_flag(),
            &format!("--control-plane-endpoint=127.0.0.1:{API_PORT}"),
            &format!("--gateway-listen=127.0.0.1:{GATEWAY_PORT}"),
            &format!("--ingress-listen=127.0.0.1:{INGRESS_PORT}"),
            "--gateway-rate-limit=10000",
            "--default-node-provider=market",
            "--max-local-nodes=0",
        ];
        let start_replica = |index: usize, launch: &Launch| {
            let host = &hosts[index];
            let listen = format!("--listen={}", api_address(host));
            let mut flags: Vec<&str> = launch.flags.iter().map(String::as_str).chain([&*listen]).collect();
            flags.retain(|flag| *flag != "--gateway-listen=127.0.0.1:0");
            let mut env = TestEnv::without_server(programs[index].clone(), &flags)?;
            env.set_launcher(&host.launcher().iter().map(String::as_str).collect::<Vec<_>>());
            shared.start_replica(&env, None)?;
            anyhow::Ok(env)
        };
        let bidder = |host: &Host| Launch { launcher: host.launcher(), flags: vec!["--cpus=1".into()] };
        let options = MarketOptions {
            gateway: Launch::with_flags(&[&replica_flags[..], flags].concat()),
            bidders: bidder_hosts.iter().map(bidder).collect(),
            ..MarketOptions::new(0)
        };
        let network = Network::local_on(HUB_IP)?;
        let relay = LinkRelay::start(&artifacts, HUB_IP.into(), &Launch::default())?;
        let mut second_replica = None;
        let market = Market::start_with_gateway(artifacts, network, relay, options, |launch| {
            let first_replica = start_replica(0, launch)?;
            second_replica = Some(start_replica(1, launch)?);
            GatewayEnv::connect(first_replica)
        })?;
        let deployment = Self {
            market,
            second_replica: second_replica.context("the second replica has not started")?,
            hosts,
            balancers,
            _bidder_hosts: bidder_hosts,
            _store_proxy: store_proxy,
            postgres: RefCell::new(postgres),
            _shared_files: shared,
        };
        deployment.wait_until_balanced()?;
        Ok(deployment)
    }

    pub(super) fn replicas(&self) -> [&TestEnv; 2] {
        [&self.market.gateway.env, &self.second_replica]
    }

    /// Sends all new connections to one replica.
    pub(super) fn direct_clients_to(&self, replica: usize) {
        self.balancers.iter().for_each(|balancer| balancer.set_backends(vec![api_address(&self.hosts[replica])]));
    }

    /// Returns one client of a cluster for each replica.
    pub(super) fn clients(&self, kubectl: &Kubectl) -> Result<Vec<Client>> {
        clients_of(kubectl, &self.hosts.each_ref().map(api_address))
    }

    /// Returns the shards of each replica, once both have half of them.
    fn wait_until_balanced(&self) -> Result<[Shards; 2]> {
        let mut shards = [Shards::NONE; 2];
        until("an even distribution of shards", WAIT_TIMEOUT, || {
            shards = self.replicas().map(own_shards);
            Ok(shards[0].len() == shards[1].len() && shards[0] | shards[1] == Shards::ALL)
        })?;
        Ok(shards)
    }

    /// Waits until the shards are balanced, and returns the index of the tenant's replica.
    pub(super) fn owner_of(&self, tenant: &Tenant) -> Result<usize> {
        self.wait_until_balanced()?.iter().position(|shards| shards.contains(tenant.shard)).context("no owner")
    }

    /// Signs accounts in until one has the wanted owner. It keeps such an owner after every failover, because a replica
    /// that joins receives the upper half of the shards.
    pub(super) fn sign_in_tenant(&self, owner: Owner) -> Result<Tenant> {
        let leader_shards = self.wait_until_balanced()?.into_iter().find(|shards| shards.contains(Shard::ROOT));
        let (leader_shards, market) = (leader_shards.context("no leader")?, &self.market);
        for number in 0..MAX_ACCOUNTS {
            let account = market.network.account(&format!("owner{number}.test"))?;
            let session = market.sign_in(&account.handle)?;
            let workspace = format!("workspace/{}", workspace_name(account.did.as_str()));
            let shard = Shard::of(&string(&market.gateway.env.root_kubectl().get(&workspace)?["spec"]["cluster"])?);
            if leader_shards.contains(shard) == (owner == Owner::Leader) {
                for bidder in &market.bidders {
                    account.vouch_for(&bidder.account.did)?;
                    bidder.account.vouch_for(&account.did)?;
                }
                return Ok(Tenant { account, session, shard });
            }
        }
        bail!("no account has the owner {owner:?}")
    }

    /// Lets the replicas reach a port of the hub's loopback address at their own.
    pub(super) fn expose_hub_port(&self, port: u16) -> Result<Vec<Proxy>> {
        let expose = |host: &Host| {
            let listener = host.namespace()?.run(|| bind_loopback(port))?;
            let proxy = Proxy::listen(listener, Arc::default(), |to| TcpStream::connect(to))?;
            proxy.set_backends(vec![(Ipv4Addr::LOCALHOST, port).into()]);
            Ok(proxy)
        };
        self.hosts.iter().map(expose).collect()
    }

    /// Fails if a VM remains.
    pub(super) fn teardown(self) -> Result<()> {
        self.second_replica.teardown()?;
        self.market.teardown()
    }
}

fn api_address(host: &Host) -> SocketAddr {
    (host.ip, API_PORT).into()
}

fn bind_loopback(port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

/// Starts a proxy for a loopback port of the replica whose API address is its first backend.
fn balance_loopback_port(hosts: &[Host], port: u16) -> Result<Proxy> {
    let namespaces = hosts.iter().map(|host| Ok((api_address(host), host.namespace()?))).collect::<Result<Vec<_>>>()?;
    Proxy::listen(bind_loopback(port)?, Arc::default(), move |backends| {
        let selected = namespaces.iter().find(|(address, _)| backends.first() == Some(address));
        let (_, namespace) = selected.ok_or(std::io::ErrorKind::NotConnected)?;
        namespace.run(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)))
    })
}

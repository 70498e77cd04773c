//! Remote nodes connect to the replica that owns their cluster.

use super::fleet::{Fleet, LONG_LEASE, OWN_IP, Tenant};
use crate::cloud_nodes::{ON_CLOUD, Services, WEB_INGRESS, WEB_WITH_VOLUME, as_strs};
use crate::metrics;
use anyhow::{Context, Result, bail, ensure};
use e2e::cloud::TestCloud;
use e2e::ingress::{LISTEN_FLAG, Site, free_port};
use e2e::metrics::{OWN_CONNECTIONS, OWN_STREAMS, TICKET_CONNECTIONS};
use e2e::service::Load;
use e2e::stores::Postgres;
use e2e::{Mode, WAIT_TIMEOUT};
use replicas::Shard;
use rustix::process::Signal;

/// Half of the clusters belong to the follower, so one of this many does.
const MAX_CLUSTERS: usize = 30;

/// Two replicas, and a cluster of the follower whose cloud node has a volume.
struct Scenario {
    fleet: Fleet,
    leader: usize,
    follower: usize,
    tenant: Tenant,
    /// The follower's address of the cluster's Ingress.
    site: Site,
    cloud: TestCloud,
    services: Services,
    _postgres: Postgres,
}

impl Scenario {
    fn start(lease_flag: &str) -> Result<Self> {
        let postgres = Postgres::start()?;
        let services = Services::start()?;
        let cloud = TestCloud::simulated()?;
        let udp_flag = format!("--link-udp={OWN_IP}:{}", free_port()?);
        // The requester also holds the replica's endpoint.
        let market_flag = format!("--market-relay={}", services.network.relay_url());
        let flags =
            services.flags(&cloud.serve_flags("command", 1), &[LISTEN_FLAG, lease_flag, &udp_flag, &market_flag]);
        let store_url = |proxies: &[_]| postgres.url_for(proxies, "replicas");
        let fleet = Fleet::start(Mode::ChildProcess, 2, &[postgres.address()], store_url, &as_strs(&flags))?;
        fleet.wait_until_balanced()?;
        let leader = fleet.replicas.iter().position(|replica| replica.shards().contains(Shard::ROOT));
        let leader = leader.context("no replica is the leader")?;
        let follower = fleet.other(leader);
        let (name, tenant) = create_cluster_on(&fleet, follower)?;
        tenant.kubectl.apply(&format!("{WEB_WITH_VOLUME}---{WEB_INGRESS}"))?;
        tenant.kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        let site = Site::of_cluster(&fleet.replicas[follower].env.root_kubectl().get(&format!("cluster/{name}"))?)?;
        site.wait_for("/", 200, "started")?;
        Ok(Self { fleet, leader, follower, tenant, site, cloud, services, _postgres: postgres })
    }

    /// A node has streams for the API, its tunnel, its request for the owner, and its volume.
    fn wait_for_node_on(&self, replica: usize) -> Result<()> {
        metrics::wait_for(&self.fleet.replicas[replica].env.root_kubectl(), OWN_STREAMS, |count| count >= 4.0)
    }

    fn wait_for_no_connections(&self, replica: usize, series: &str) -> Result<()> {
        metrics::wait_for(&self.fleet.replicas[replica].env.root_kubectl(), series, |count| count == 0.0)
    }

    /// Writes to the volume, which needs the node's tunnel and its disk.
    fn write_through(&self, replica: usize) -> Result<()> {
        let server = self.tenant.server_flag(&self.fleet.replicas[replica]);
        self.tenant.kubectl.run_ok(&[
            &server,
            "exec",
            "deployment/web",
            "--",
            "sh",
            "-c",
            "echo row >> /site/rows && sync",
        ])
    }

    fn finish(self) -> Result<()> {
        ensure!(self.cloud.api.history().len() == 1, "the node was replaced");
        self.fleet.teardown()?;
        self.services.relay.teardown()
    }
}

fn create_cluster_on(fleet: &Fleet, replica: usize) -> Result<(String, Tenant)> {
    for number in 0..MAX_CLUSTERS {
        let name = format!("shop{number}");
        let tenant = fleet.create_cluster(&name, &[ON_CLOUD])?;
        if fleet.owner(&tenant)? == replica {
            return Ok((name, tenant));
        }
    }
    bail!("one replica owns all clusters")
}

mod long {
    use super::*;

    #[test]
    fn a_node_leaves_a_frozen_owner_and_returns_with_its_shard() -> Result<()> {
        let scenario = Scenario::start("--replica-lease=10s")?;
        let Scenario { ref fleet, ref tenant, leader, follower, .. } = scenario;
        scenario.wait_for_node_on(follower)?;
        fleet.replicas[follower].signal(Signal::STOP)?;
        scenario.wait_for_node_on(leader)?;
        scenario.write_through(leader)?;

        fleet.replicas[follower].signal(Signal::CONT)?;
        fleet.wait_until_balanced()?;
        ensure!(fleet.owner(tenant)? == follower, "the shard has not returned");
        scenario.wait_for_no_connections(leader, OWN_CONNECTIONS)?;
        scenario.wait_for_node_on(follower)?;
        scenario.write_through(follower)?;
        let report = fleet.replicas[follower].env.root_kubectl().output(&["get", "--raw", "/doctor"])?;
        ensure!(!report.contains("--link-udp"), "the replica has lost its port with its lease: {report}");
        scenario.finish()
    }

    #[test]
    fn a_node_does_not_depend_on_the_leader_and_follows_a_handover() -> Result<()> {
        let scenario = Scenario::start(LONG_LEASE)?;
        let Scenario { ref fleet, ref tenant, leader, follower, .. } = scenario;
        scenario.wait_for_node_on(follower)?;
        let server = tenant.server_flag(&fleet.replicas[follower]);
        let mut session = tenant.kubectl.stream(&[&server, "exec", "-i", "deployment/web", "--", "cat"])?;
        session.write_stdin("before the crash\n")?;
        session.wait_for_output("before the crash", WAIT_TIMEOUT)?;
        let site = scenario.site.clone();
        let mut load = Load::default();
        load.add("the Ingress", move || site.expect("/", 200, "started"));

        fleet.replicas[leader].env.crash();
        scenario.write_through(follower)?;
        fleet.replicas[leader].env.start()?;
        session.write_stdin("after the crash\n")?;
        session.wait_for_output("after the crash", WAIT_TIMEOUT)?;
        load.expect_no_errors()?;
        drop(load);
        drop(session);

        fleet.wait_until_balanced()?;
        fleet.replicas[follower].env.run(&["admin", "drain"])?;
        scenario.wait_for_no_connections(follower, OWN_CONNECTIONS)?;
        scenario.wait_for_node_on(leader)?;
        scenario.wait_for_no_connections(leader, TICKET_CONNECTIONS)?;
        scenario.write_through(leader)?;
        scenario.finish()
    }
}

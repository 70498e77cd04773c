//! A private cluster admits the same visitors at each replica, and after a failover.

mod long {
    use crate::private_clusters::copy_model::{MEMBER, Model, Setup};
    use crate::private_clusters::shop::Shop;
    use crate::private_clusters::visitors::Visitors;
    use crate::remote_cli::Fixture;
    use crate::replicas::fleet::{OWN_IP, own_ip, own_shards};
    use crate::replicas::serving::GatewayBalancer;
    use anyhow::{Context, Result};
    use e2e::gateway::{GatewayEnv, local_network};
    use e2e::ingress::{free_port, single_port_flag};
    use e2e::stores::Etcd;
    use e2e::{Artifacts, Cli, Mode, WAIT_TIMEOUT, until};
    use replicas::Shard;

    #[test]
    fn each_way_in_keeps_its_isolation_at_another_replica_and_after_a_failover() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let network = local_network()?;
        let listen_flag = format!("--ingress-listen={OWN_IP}:{}", free_port()?);
        let flags = ["--allow-anyone", &listen_flag, &single_port_flag()?];
        let (balancer, mut fleet) = GatewayBalancer::start_pair(Mode::ChildProcess, &etcd, &network, &flags)?;
        let (second, _second_proxies) = fleet.replicas.remove(1).into_parts();
        let (first, _first_proxies) = fleet.replicas.remove(0).into_parts();
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let fixture = Fixture::logged_in(cli, GatewayEnv::connect(first)?, network)?;
        let envs = [&fixture.gateway.env, &second];

        let mut shop = Shop::deploy_public(&fixture, &[own_ip(0), own_ip(1)])?;
        shop.make_private()?;
        let visitors = Visitors::admit(&shop)?;
        visitors.end_access(&shop)?;
        visitors.check(&shop).context("both replicas")?;

        let shard = Shard::of(&shop.kubectl.logical_cluster()?);
        let owner = usize::from(own_shards(&second).contains(shard));
        let survivor = 1 - owner;
        // A local node stays with the replica on whose host it runs.
        fixture.cli.output("cluster sleep shop")?;
        envs[owner].wait_for_no_machines()?;
        envs[owner].crash();
        balancer.select(survivor);
        until("the failover", WAIT_TIMEOUT, || Ok(own_shards(envs[survivor]).len() == usize::from(Shard::COUNT)))?;
        until("the gateway", WAIT_TIMEOUT, || fixture.cli.output("cluster get shop").map(|_| true))?;
        shop.keep_replica(own_ip(survivor));
        visitors.check(&shop).context("after the failover")?;

        fixture.cli.output("cluster delete shop")?;
        envs[owner].start()?;
        fixture.gateway.env.teardown()?;
        second.teardown()
    }

    #[test]
    fn copies_keep_their_isolation_after_a_failover() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let network = local_network()?;
        let flags = ["--allow-anyone", &format!("--ingress-listen={OWN_IP}:{}", free_port()?)];
        let (balancer, mut fleet) = GatewayBalancer::start_pair(Mode::ChildProcess, &etcd, &network, &flags)?;
        let (second, _second_proxies) = fleet.replicas.remove(1).into_parts();
        let (first, _first_proxies) = fleet.replicas.remove(0).into_parts();
        let cli = Cli::new(Artifacts::from_environment()?)?;
        let fixture = Fixture::logged_in(cli, GatewayEnv::connect(first)?, network)?;
        let Fixture { gateway, cli: owner, .. } = &fixture;
        let envs = [&gateway.env, &second];
        fixture.user(MEMBER)?;
        let member_session = gateway.sign_in(MEMBER)?;
        let setup = Setup { gateway, owner, owner_handle: "first.test", member_session, source_flags: "" };
        let mut model = Model::start(setup)?;
        model.ip = own_ip(0);
        model.take_steps(test_support::rounds(3, 20))?;

        let failed = usize::from(own_shards(&second).contains(Shard::of(&model.add_closed_copy()?)));
        let survivor = 1 - failed;
        // A local node stays with the replica on whose host it runs.
        model.run_on_all("sleep")?;
        envs[failed].wait_for_no_machines()?;
        envs[failed].crash();
        balancer.select(survivor);
        until("the failover", WAIT_TIMEOUT, || Ok(own_shards(envs[survivor]).len() == usize::from(Shard::COUNT)))?;
        until("the gateway", WAIT_TIMEOUT, || owner.output("cluster get shop").map(|_| true))?;
        model.ip = own_ip(survivor);
        model.check("a failover")?;
        model.take_steps(test_support::rounds(3, 20))?;

        model.run_on_all("delete")?;
        drop(model);
        envs[failed].start()?;
        fixture.gateway.env.teardown()?;
        second.teardown()
    }
}

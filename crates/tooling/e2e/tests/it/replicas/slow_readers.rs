//! Streams that a replica forwards to the owner of their cluster.

mod long {
    use crate::replicas::fleet::Fleet;
    use crate::slow_readers::check_streams;
    use anyhow::Result;
    use e2e::Mode;
    use e2e::stores::Postgres;

    #[test]
    fn streams_are_complete_through_another_replica() -> Result<()> {
        let postgres = Postgres::start()?;
        let fleet =
            Fleet::start(Mode::Vms, 2, &[postgres.address()], |proxies| postgres.url_for(proxies, "replicas"), &[])?;
        let tenant = fleet.create_cluster("streams", crate::FAST_SCALE_DOWN)?;
        let other = fleet.other(fleet.owner(&tenant)?);
        fleet.balancer.set_backends(vec![fleet.replicas[other].address]);
        check_streams(&tenant.kubectl)?;
        tenant.kubectl.run_ok(&["delete", "pods", "--all"])?;
        fleet.replicas.iter().try_for_each(|replica| replica.env.wait_for_no_machines())?;
        fleet.teardown()
    }
}

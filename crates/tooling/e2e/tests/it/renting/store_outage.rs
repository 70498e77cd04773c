//! A server that rents nodes and keeps its data in PostgreSQL.

use super::*;
use e2e::stores::Postgres;

mod long {
    use super::*;

    /// During the outage, the server loses its lease and stops its controllers, its gateway and its link endpoint.
    #[test]
    fn a_node_is_not_rented_again_after_an_outage_of_the_store() -> Result<()> {
        let mut postgres = Postgres::start()?;
        let market = Market::simulated(1, &[&format!("--store={}", postgres.url())])?;
        let kubectl = market.cluster(CLUSTER, FAST_SCALE_DOWN)?;
        create_pod(&kubectl)?;
        wait_for_pod(&kubectl)?;
        let machine_ids = || anyhow::Ok(market.machines()?.iter().map(e2e::Machine::id).collect::<Vec<_>>());
        let before = machine_ids()?;

        postgres.stop();
        until("the gateway to stop", WAIT_TIMEOUT, || Ok(market.gateway.get(&Credential::Anonymous, "/").is_err()))?;
        postgres.restart()?;
        until("the node's new connection", WAIT_TIMEOUT, || {
            Ok(kubectl.run(&["exec", "sleeper", "--", "ls", "/bin"])?.status.success())
        })?;
        assert_eq!((before.len(), machine_ids()?), (1, before));
        assert_eq!(market.gateway.env.root_kubectl().names(&["computecontracts"])?.len(), 1);

        kubectl.run_ok(&["delete", "pod", "sleeper"])?;
        wait_for_rental(&market, |rental| step_names(rental).contains(&"Released"))?;
        teardown(market)
    }
}

//! A rolling restart of two replicas, under the requests of keep-alive clients.

use super::fleet::{Fleet, LONG_LEASE};
use crate::service::client::Target;
use crate::service::traffic::Traffic;
use anyhow::{Result, ensure};
use e2e::Mode;
use e2e::stores::Postgres;
use http::Version;

mod long {
    use super::*;

    #[test]
    fn draining_and_restarting_an_owner_fails_no_forwarded_request() -> Result<()> {
        let postgres = Postgres::start()?;
        let fleet = Fleet::start(
            Mode::ChildProcess,
            2,
            &[postgres.address()],
            |proxies| postgres.url_for(proxies, "replicas"),
            &[LONG_LEASE],
        )?;
        let tenant = fleet.create_cluster("shop", &[])?;
        let owner_index = fleet.owner(&tenant)?;
        let (owner, other) = (&fleet.replicas[owner_index], &fleet.replicas[fleet.other(owner_index)]);
        let (mut at_owner, mut at_other) = (Target::api(&tenant.kubectl)?, Target::api(&tenant.kubectl)?);
        (at_owner.address, at_other.address) = (owner.address, other.address);
        let traffic = Traffic::start(at_other)?;
        traffic.expect_no_errors()?;

        let output = owner.env.run(&["admin", "drain"])?;
        ensure!(output.contains("is drained") && owner.shards().is_empty(), "the replica has kept shards: {output}");
        // Other checks may fail on this host.
        let report = owner.env.run(&["doctor"]).unwrap_or_else(|error| error.to_string());
        ensure!(report.contains("this replica is drained"), "doctor does not report the drain: {report}");
        let mut client = at_owner.client(Version::HTTP_2);
        ensure!(client.get("/readyz").is_err(), "a drained replica reports that it is ready");
        client.get("/api/v1/namespaces/default")?;
        let refusal = other.env.run(&["admin", "drain"]).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refusal.contains("no other replica is ready"), "the last ready replica was drained: {refusal}");
        traffic.expect_no_errors()?;

        // The shards return after each start, and the second stop has to hand them over by itself.
        for _ in 0..2 {
            owner.env.stop()?;
            owner.env.start()?;
            fleet.wait_until_balanced()?;
            traffic.expect_no_errors()?;
        }
        client.get("/readyz")?;
        traffic.finish()?;

        // A drain ends when the replica is the last one.
        owner.env.run(&["admin", "drain"])?;
        other.env.stop()?;
        let refusal = other.env.run(&["admin", "drain"]).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refusal.contains("no server is running"), "a stopped replica was drained: {refusal}");
        client.get("/api/v1/namespaces/default")?;
        client.get("/readyz")?;
        other.env.start()?;
        fleet.teardown()
    }
}

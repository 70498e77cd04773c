//! Replicas share the directory of retained logs, and each sees only the Pods of its own shards.

use super::quiet::QuietAccount;
use super::{LAUNCHER, restart};
use crate::replicas::fleet::Fleet;
use crate::replicas::logs;
use anyhow::Result;
use e2e::stores::Postgres;
use e2e::{Mode, WAIT_TIMEOUT, until};
use replicas::Shard;

mod long {
    use super::*;

    #[test]
    fn retained_logs_survive_the_joining_and_the_restart_of_a_replica() -> Result<()> {
        let postgres = Postgres::start()?;
        let fleet = Fleet::launched_by(
            Mode::ChildProcess,
            LAUNCHER,
            2,
            &[postgres.address()],
            |proxies| postgres.url_for(proxies, "logs"),
            &[],
        )?;
        let (first, second) = (&fleet.replicas[0], &fleet.replicas[1]);
        let tenants = [fleet.create_cluster("one", &[])?, fleet.create_cluster("two", &[])?];
        let quiet = QuietAccount::create(&first.env)?;

        let quiet = quiet.check_around(|| {
            second.env.crash();
            until("a failover", WAIT_TIMEOUT, || Ok(first.shards().len() == usize::from(Shard::COUNT)))
        })?;
        tenants.iter().try_for_each(|tenant| logs::create(&fleet, tenant))?;
        let quiet = quiet.check_around(|| second.env.start().and_then(|()| fleet.wait_until_balanced()))?;
        tenants.iter().try_for_each(logs::check)?;

        let quiet = quiet.check_around(|| restart(&first.env).and_then(|()| fleet.wait_until_balanced()))?;
        tenants.iter().try_for_each(logs::check)?;
        drop(quiet);
        fleet.teardown()
    }
}

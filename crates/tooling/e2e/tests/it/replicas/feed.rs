//! Counts the changes that each replica receives from PostgreSQL.

use super::fleet::{Fleet, LONG_LEASE};
use super::load::CONFIG_MAPS;
use anyhow::{Context, Result};
use e2e::gateway::block_on;
use e2e::stores::Postgres;
use e2e::{Mode, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const WRITES: u64 = 60;

fn received_changes(fleet: &Fleet, replica: usize) -> Result<u64> {
    let metrics = fleet.replicas[replica].env.root_kubectl().output(&["get", "--raw", "/metrics"])?;
    let value = metrics.lines().find_map(|line| line.strip_prefix("socialweb_store_received_changes_total "));
    Ok(value.context("the counter is missing")?.parse()?)
}

mod long {
    use super::*;

    #[test]
    fn only_the_owner_receives_the_objects_of_a_cluster() -> Result<()> {
        let postgres = Postgres::start()?;
        let store_url = |proxies: &[_]| postgres.url_for(proxies, "replicas");
        let fleet = Fleet::start(Mode::InProcess, 2, &[postgres.address()], store_url, &[LONG_LEASE])?;
        // The first replica had all shards, so its feed must have narrowed.
        let mut tenant = fleet.create_cluster("first", &[])?;
        for number in 0..40 {
            if fleet.owner(&tenant)? == 1 {
                break;
            }
            tenant = fleet.create_cluster(&format!("next-{number}"), &[])?;
        }
        let config_map = json!({"metadata": {"generateName": "counted-"}});
        // Both replicas also receive heartbeats, and the last steps of the clusters' creation.
        until("writes that reach only the owner", WAIT_TIMEOUT, || {
            let other_before = received_changes(&fleet, 0)?;
            let owner_before = received_changes(&fleet, 1)?;
            for _ in 0..WRITES {
                block_on(tenant.clients[0].post_json::<Value>(CONFIG_MAPS, &config_map))?;
            }
            let by_owner = received_changes(&fleet, 1)? - owner_before;
            let by_other = received_changes(&fleet, 0)? - other_before;
            Ok(by_owner >= WRITES && by_other < WRITES)
        })?;
        fleet.teardown()
    }
}

//! Snapshots of PostgreSQL, and on a rented node.

use super::{copy_volumes_in_use, snapshot, take, with_source};
use crate::database::{GUESTBOOK_MANIFEST, count_rows, send_request};
use crate::renting::{CLUSTER, start_market};
use crate::volumes::claim;
use anyhow::{Result, ensure};
use e2e::{Artifacts, DebianImage, Registry, TestEnv, WAIT_TIMEOUT};

#[test]
fn postgresql_is_restored_with_every_row_acknowledged_before_the_snapshot() -> Result<()> {
    let registry = Registry::start()?;
    for image in [DebianImage::POSTGRES, DebianImage::WEB] {
        image.push(&registry, &DebianImage::cache_dir()?)?;
    }
    let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
    let kubectl = env.cluster("guestbook", &[])?;
    registry.create_secret(&kubectl, "registry")?;
    kubectl.apply(&GUESTBOOK_MANIFEST.replace("REGISTRY", registry.address()))?;
    kubectl.run_ok(&["rollout", "status", "deployment/web", "--timeout=600s"])?;
    ensure!(count_rows(&kubectl)? == 0, "the new database is not empty");

    let script = "while [ ! -e /tmp/stop ]; do echo 'insert into visits default values; select count(*) from visits;'; \
                  sleep 0.02; done | psql -qAt";
    let writer = kubectl.stream(&["exec", "deployment/web", "--", "sh", "-c", script])?;
    writer.wait_for_output("\n50\n", WAIT_TIMEOUT)?;
    let rows_before = count_rows(&kubectl)?;
    take(&kubectl, &snapshot("live", "data-db-0"))?;
    let rows_after = count_rows(&kubectl)?;
    writer.wait_for_output(&format!("\n{}\n", rows_after + 1), WAIT_TIMEOUT)?;
    kubectl.run_ok(&["exec", "deployment/web", "--", "sh", "-c", ": >/tmp/stop"])?;
    writer.wait(WAIT_TIMEOUT)?;

    kubectl.run_ok(&["scale", "statefulset/db", "--replicas=0"])?;
    kubectl.run_ok(&["delete", "pvc/data-db-0"])?;
    kubectl.apply(&with_source(claim("data-db-0", "8Gi"), "VolumeSnapshot", "live").to_string())?;
    kubectl.run_ok(&["scale", "statefulset/db", "--replicas=1"])?;
    let rows = count_rows(&kubectl)?;
    println!("{rows_before} rows before the snapshot, {rows_after} after it, {rows} restored");
    ensure!((rows_before..=rows_after).contains(&rows), "restored {rows} rows, not {rows_before} to {rows_after}");
    let query = "psql -qAt -c 'select min(id), max(id) from visits'";
    let ids = kubectl.output(&["exec", "deployment/web", "--", "sh", "-c", query])?;
    assert_eq!(ids.trim(), format!("1|{rows}"), "a row is missing");
    ensure!(send_request(&kubectl, "POST")? == rows + 1000, "the restored database stores no rows");
    env.run(&["cluster", "delete", "guestbook"])?;
    env.teardown()
}

#[test]
fn volumes_on_a_rented_node_are_shared_cloned_and_restored() -> Result<()> {
    let market = start_market(1, &[])?;
    copy_volumes_in_use(&market.cluster(CLUSTER, &["--node-provider=market"])?)?;
    market.cli.run(&format!("cluster delete {CLUSTER}"))?.ok()?;
    market.teardown()
}

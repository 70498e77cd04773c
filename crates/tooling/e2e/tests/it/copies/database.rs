//! A fork of a PostgreSQL application that is committing rows has those rows, and then diverges.

use crate::database::{GUESTBOOK_MANIFEST, count_rows, send_request};
use anyhow::{Result, ensure};
use e2e::{Artifacts, DebianImage, Registry, TestEnv, WAIT_TIMEOUT};
use std::path::Path;

#[test]
fn a_fork_of_postgresql_has_its_rows_and_then_diverges() -> Result<()> {
    let registry = Registry::start()?;
    for image in [DebianImage::POSTGRES, DebianImage::WEB] {
        image.push(&registry, Path::new(env!("CARGO_TARGET_TMPDIR")))?;
    }
    let env = TestEnv::new(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
    let source = env.cluster("source", &[])?;
    registry.create_secret(&source, "registry")?;
    source.apply(&GUESTBOOK_MANIFEST.replace("REGISTRY", registry.address()))?;
    source.run_ok(&["rollout", "status", "deployment/web", "--timeout=170s"])?;
    ensure!(count_rows(&source)? == 0, "the new database is not empty");

    let script = "while [ ! -e /tmp/stop ]; do echo 'insert into visits default values; select count(*) from visits;'; \
                  sleep 0.02; done | psql -qAt";
    let writer = source.stream(&["exec", "deployment/web", "--", "sh", "-c", script])?;
    writer.wait_for_output("\n50\n", WAIT_TIMEOUT)?;
    env.run(&["cluster", "fork", "source", "fork"])?;
    source.run_ok(&["exec", "deployment/web", "--", "sh", "-c", ": >/tmp/stop"])?;
    writer.wait(WAIT_TIMEOUT)?;
    let source_rows = send_request(&source, "POST")?;

    let fork = env.kubectl("fork")?;
    let fork_rows = count_rows(&fork)?;
    ensure!((50..=source_rows - 1000).contains(&fork_rows), "the fork has {fork_rows} rows, its source {source_rows}");
    send_request(&fork, "POST")?;
    ensure!(send_request(&fork, "POST")? == fork_rows + 2000, "the fork did not store its own rows");
    ensure!(count_rows(&source)? == source_rows, "the fork changed its source");

    env.run(&["cluster", "delete", "source"])?;
    ensure!(count_rows(&fork)? == fork_rows + 2000, "deleting the source changed the fork");
    env.run(&["cluster", "delete", "fork"])?;
    env.teardown()
}

//! A fork and a backup of a PostgreSQL application that is committing rows have those rows.

use super::schedule::{admin_backup, backup_ids};
use super::{expect_error, write_s3_credentials};
use crate::database::{GUESTBOOK_MANIFEST, count_rows, send_request};
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Registry, S3Server, TestEnv, WAIT_TIMEOUT};
use std::fs;

#[test]
fn a_fork_and_a_backup_in_s3_of_postgresql_have_its_rows() -> Result<()> {
    let registry = Registry::start()?;
    for image in [DebianImage::POSTGRES, DebianImage::WEB] {
        image.push(&registry, &DebianImage::cache_dir()?)?;
    }
    let (s3, other_host) = (S3Server::start()?, tempfile::tempdir()?);
    let (repository, key_file) = (format!("s3://{}/server", S3Server::BUCKET), other_host.path().join("key"));
    let endpoint = format!("--backup-s3-endpoint={}", s3.endpoint());
    let credentials = format!("--backup-s3-credentials-file={}", write_s3_credentials(other_host.path())?.display());
    let flags = [&registry.serve_flag(), "--backup-to", &repository, &endpoint, &credentials];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let source = env.cluster("source", &[])?;
    registry.create_secret(&source, "registry")?;
    source.apply(&GUESTBOOK_MANIFEST.replace("REGISTRY", registry.address()))?;
    source.run_ok(&["rollout", "status", "deployment/web"])?;
    ensure!(count_rows(&source)? == 0, "the new database is not empty");

    let script = "while [ ! -e /tmp/stop ]; do echo 'insert into visits default values; select count(*) from visits;'; \
                  sleep 0.02; done | psql -qAt";
    let writer = source.stream(&["exec", "deployment/web", "--", "sh", "-c", script])?;
    writer.wait_for_output("\n50\n", WAIT_TIMEOUT)?;
    let acknowledged_rows = count_rows(&source)?;
    let backup = admin_backup(&env, &["create"])?;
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

    // A later backup is damaged, and the host is lost.
    let earlier_objects = s3.objects()?;
    admin_backup(&env, &["create"])?;
    let is_new_pack = |object: &(String, u64)| object.0.contains("/packs/") && !earlier_objects.contains(object);
    s3.put(&s3.objects()?.into_iter().find(is_new_pack).context("no new pack")?.0, b"damaged")?;
    assert_eq!(backup_ids(&env)?.len(), 3, "expected the scheduled backup and two others");
    env.run(&["cluster", "delete", "fork"])?;
    let (state, key) = (env.directory().join("state"), format!("--encryption-key-file={}", key_file.display()));
    fs::copy(state.join("encryption.key"), &key_file)?;
    let restored = TestEnv::without_server(Artifacts::from_environment()?, &[&flags[..], &[&key]].concat())?;
    // The port stays in use, so the restored server gets another one.
    let address = fs::read_to_string(state.join("address"))?;
    env.teardown()?;
    let _old_port = std::net::TcpListener::bind(address.trim());
    ensure!(!state.exists(), "the state directory remains");

    let restore = ["admin", "restore", "--replace", "--from", &repository, &endpoint, &credentials, &key];
    let wrong_file = other_host.path().join("wrong");
    fs::write(&wrong_file, "aws_access_key_id = hunter2-id\naws_secret_access_key = hunter2-secret")?;
    let wrong = format!("--backup-s3-credentials-file={}", wrong_file.display());
    let refusal = restored.run(&["admin", "restore", "--replace", "--from", &repository, &endpoint, &wrong, &key]);
    let refusal = refusal.err().context("wrong credentials were accepted")?.to_string();
    ensure!(refusal.contains("403") && !refusal.contains("hunter2"), "{refusal}");
    expect_error(restored.run(&restore), "cannot be restored: a part of clusters/fork-")?;
    restored.run(&[&restore[..], &["--backup", backup["id"].as_str().context("no ID")?]].concat())?;
    restored.start()?;
    assert_ne!(fs::read_to_string(restored.directory().join("state/address"))?, address);
    let rows = count_rows(&restored.kubectl("source")?)?;
    ensure!((acknowledged_rows..=fork_rows).contains(&rows), "restored {rows} of {acknowledged_rows} rows");
    restored.run(&["cluster", "delete", "source"])?;
    restored.teardown()
}

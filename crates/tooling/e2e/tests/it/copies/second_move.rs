//! PostgreSQL on a nearly full disk moves to another host twice, while the first host has returned.

use super::continuous::{borrowed, s3_flags, volume_path, wait_for_backup};
use super::expect_error;
use super::schedule::admin_backup;
use crate::volumes::SmallDisk;
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, DebianImage, Kubectl, Machine, Registry, S3Server, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

const CLUSTER: &str = "shop";
/// A tmpfs has no reflinks.
const DISK_MIB: u32 = 800;
const FREE_MIB: u64 = DISK_MIB as u64 / 5;
/// The part of the free space that the server does not use.
const MIN_FREE_MIB: u64 = 128;
const MANIFEST: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      imagePullSecrets: [{name: registry}]
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: postgres
          image: IMAGE
          env: [{name: PGDATA, value: /data/postgres}, {name: PGHOST, value: /tmp}]
          volumeMounts: [{name: data, mountPath: /data}]
          command:
            - bash
            - -ec
            - |
              PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
              [ -d $PGDATA ] || initdb --data-checksums --auth=trust
              rm -f $PGDATA/postmaster.pid
              exec postgres -c unix_socket_directories=/tmp
"#;
const COUNT_ROWS: &str = "select host, count(*) from orders group by host order by host";

/// Waits for the database, and runs a statement.
fn query(kubectl: &Kubectl, sql: &str) -> Result<String> {
    let run = |sql: &str| kubectl.output(&["exec", "db-0", "--", "psql", "-v", "ON_ERROR_STOP=1", "-qAtc", sql]);
    until("PostgreSQL", 3 * WAIT_TIMEOUT, || run("select 1").map(|_| true))?;
    Ok(run(sql)?.trim().to_owned())
}

/// Adds rows of 1 KiB.
fn insert_rows(kubectl: &Kubectl, host: &str, count: u32) -> Result<()> {
    let sql =
        format!("insert into orders select '{host}', repeat(md5(n::text), 32) from generate_series(1, {count}) n");
    query(kubectl, &sql).map(drop)
}

/// Fills the disk to 80 %, which leaves no space for a copy of the volume.
fn fill(disk: &SmallDisk, kubectl: &Kubectl) -> Result<()> {
    disk.wait_for_reserve(true)?;
    disk.fill(FREE_MIB)?;
    let volume_mib = (fs::metadata(disk.0.join(volume_path(kubectl)?))?.blocks() * 512) >> 20;
    ensure!(volume_mib > FREE_MIB - MIN_FREE_MIB, "a copy of the volume's {volume_mib} MiB would fit");
    Ok(())
}

fn expect_healthy_backups(env: &TestEnv) -> Result<()> {
    let report: Value = serde_json::from_str(&env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
    for finding in report["findings"].as_array().context("the report has no findings")? {
        let is_relevant = finding["check"] == "backups" || finding["check"] == "files";
        ensure!(!is_relevant || finding["severity"] != "error", "{finding}");
    }
    Ok(())
}

/// Kills the server and its VMs, as a power failure does.
fn lose(env: &TestEnv) -> Result<()> {
    env.crash();
    env.machines()?.iter().try_for_each(Machine::kill_if_running)
}

/// Restores the default state with the key of `original`, and starts the server.
fn restore(env: &TestEnv, original: &TestEnv, from: &[String]) -> Result<Kubectl> {
    let key_file = original.directory().join("state/encryption.key");
    let key = format!("--encryption-key-file={}", key_file.display());
    let mut arguments = vec!["admin", "restore", "--replace", key.as_str()];
    arguments.extend(borrowed(from));
    env.run(&arguments)?;
    fs::copy(key_file, env.directory().join("state/encryption.key"))?;
    env.start()?;
    env.kubectl(CLUSTER)
}

mod long {
    use super::*;

    #[test]
    fn postgresql_on_a_nearly_full_disk_keeps_the_rows_of_its_second_host_when_the_first_returns() -> Result<()> {
        if !crate::confinement::is_root() {
            test_support::skip!("needs root, because it mounts a small file system");
        }
        let registry = Registry::start()?;
        let image = DebianImage::POSTGRES.trimmed().push(&registry, &DebianImage::cache_dir()?)?;
        let s3 = S3Server::start()?;
        let directory = tempfile::tempdir()?;
        let from = s3_flags(&s3, directory.path(), "--from")?;
        let mut flags = s3_flags(&s3, directory.path(), "--backup-to")?;
        flags.extend([registry.serve_flag(), "--backup-continuous".to_owned()]);
        // Declared first, so that the environments stop their VMs before the disks are unmounted.
        let first_disk;
        let second_disk;
        let mut first = TestEnv::without_server(Artifacts::from_environment()?, &[&registry.serve_flag()])?;
        let second = TestEnv::without_server(Artifacts::from_environment()?, &borrowed(&flags))?;
        let third = TestEnv::without_server(Artifacts::from_environment()?, &borrowed(&flags))?;
        first_disk = SmallDisk::mount(&first, DISK_MIB)?;
        second_disk = SmallDisk::mount(&second, DISK_MIB)?;

        first.start()?;
        let kubectl = first.cluster(CLUSTER, &[])?;
        registry.create_secret(&kubectl, "registry")?;
        kubectl.apply(&MANIFEST.replace("IMAGE", &image))?;
        query(&kubectl, "create table orders (host text, item text)")?;
        insert_rows(&kubectl, "first", 15_000)?;
        query(&kubectl, "checkpoint")?;
        fill(&first_disk, &kubectl)?;
        // The first backups read the whole volume from the full disk. The VM keeps running.
        first.stop()?;
        first.set_flags(&borrowed(&flags));
        first.start()?;
        admin_backup(&first, &["create"])?;
        insert_rows(&kubectl, "first", 100)?;
        wait_for_backup(&first)?;
        expect_healthy_backups(&first)?;
        lose(&first)?;

        let kubectl = restore(&second, &first, &from)?;
        assert_eq!(query(&kubectl, COUNT_ROWS)?, "first|15100");
        fill(&second_disk, &kubectl)?;
        admin_backup(&second, &["create"])?;
        insert_rows(&kubectl, "second", 100)?;
        wait_for_backup(&second)?;
        expect_healthy_backups(&second)?;

        // The returned host has the newest change, for which it needs no VM.
        let mut returned_flags = borrowed(&flags);
        returned_flags.push("--max-local-nodes=0");
        first.set_flags(&returned_flags);
        first.start()?;
        lose(&second)?;
        first.kubectl(CLUSTER)?.run_ok(&["create", "configmap", "stale"])?;
        expect_error(first.run(&["admin", "backup", "create"]), "has replaced this one")?;
        expect_error(first.run(&["doctor"]), "has replaced this one")?;

        let kubectl = restore(&third, &first, &from)?;
        assert_eq!(query(&kubectl, COUNT_ROWS)?, "first|15100\nsecond|100");
        kubectl.run(&["get", "configmap/stale"])?.expect_error("NotFound")?;
        [first, second, third].into_iter().try_for_each(TestEnv::discard)
    }
}

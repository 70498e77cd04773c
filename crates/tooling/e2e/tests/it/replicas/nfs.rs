//! Replicas on real network file systems. Only `cargo xtask e2e nfs` runs these tests.

mod vm;

use super::admission::expect_refusal;
use super::fleet::{Fleet, Replica};
use crate::snapshots::{snapshot, take, with_source};
use crate::volumes::{claim, pod, shell, start};
use anyhow::{Result, ensure};
use e2e::stores::Postgres;
use e2e::{Kubectl, Mode, S3Server, WAIT_TIMEOUT, until};
use std::fs::{self, File, TryLockError};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use stored_files::Kind;

#[test]
fn two_mounts_of_seaweedfs_are_refused() -> Result<()> {
    let postgres = Postgres::start()?;
    let seaweedfs = S3Server::start()?;
    let mounts = [seaweedfs.mount()?, seaweedfs.mount()?];
    let store_url = |proxies: &[SocketAddr]| postgres.url_for(proxies, "replicas");
    let fleet =
        Fleet::on_mounts(Mode::InProcess, &[], &[Some(mounts[0].path())], &[postgres.address()], store_url, &[])?;
    until("the directory's ID", WAIT_TIMEOUT, || Ok(mounts[1].path().join(".directory-id").exists()))?;
    expect_refusal(fleet.candidate(mounts[1].path(), &[])?, &["does not exclude this replica", "NFSv4"])?;
    fleet.teardown()
}

#[test]
fn volumes_on_nfs_are_created_copied_taken_over_and_deleted() -> Result<()> {
    vm::run("replicas::nfs::volumes_on_nfs_are_created_copied_taken_over_and_deleted", use_volumes)
}

fn use_volumes(store_url: &str) -> Result<()> {
    println!("two replicas join, each through its own NFS client");
    let through_proxy =
        |proxies: &[SocketAddr]| store_url.replace(&vm::STORE_ADDRESS.to_string(), &proxies[0].to_string());
    let mounts = vm::MOUNTS.map(|mount| Some(Path::new(mount)));
    let flags = ["--replica-lease=15s"];
    let mut fleet = Fleet::on_mounts(Mode::ChildProcess, &[], &mounts, &[vm::STORE_ADDRESS], through_proxy, &flags)?;
    ensure!(fs::read_dir("/proc/fs/nfsd/clients")?.count() == 2, "the NFS server does not see two clients");
    let tenant = fleet.create_cluster("shop", &[])?;
    let kubectl = &tenant.kubectl;
    let cluster = kubectl.logical_cluster()?;
    let home = fleet.replicas.remove(fleet.owner(&tenant)?);
    let survivor = &fleet.replicas[0];
    fleet.balancer.set_backends(vec![survivor.address]);

    println!("a Pod writes to a new volume");
    kubectl.apply(&claim("data", "16Mi").to_string())?;
    start(kubectl, &pod("writer", "data"))?;
    shell(kubectl, "writer", "echo first > /data/file")?;
    let image = image_of(kubectl, survivor, &cluster, "data")?;
    let lock = File::options().write(true).open(&image)?.try_lock();
    ensure!(matches!(lock, Err(TryLockError::WouldBlock)), "the other client can lock an attached volume: {lock:?}");

    println!("the owner takes a snapshot, and the other replica a backup");
    take(kubectl, &snapshot("daily", "data"))?;
    shell(kubectl, "writer", "echo second > /data/file")?;
    survivor.env.run(&["admin", "backup", &survivor.env.directory().join("server.backup").to_string_lossy()])?;

    println!("the owner and its node fail, and the other replica attaches the volume");
    let machine = home.env.wait_for_machine()?;
    home.env.crash();
    machine.kill()?;
    until("the failover", WAIT_TIMEOUT, || Ok(survivor.owns(&tenant)))?;
    // This saves the minutes until the node is NotReady and its Pods are evicted.
    kubectl.run_ok(&["delete", "pod", "writer", "--force"])?;
    kubectl.run_ok(&["delete", "nodes", "--all"])?;
    start(kubectl, &pod("reader", "data"))?;
    assert_eq!(shell(kubectl, "reader", "cat /data/file")?, "second");
    ensure!(survivor.env.machines()?.len() == 1, "the new node is not on the new owner's host");

    println!("the snapshot is restored");
    kubectl.apply(&with_source(claim("restored", "16Mi"), "VolumeSnapshot", "daily").to_string())?;
    start(kubectl, &pod("restored", "restored"))?;
    assert_eq!(shell(kubectl, "restored", "cat /data/file")?, "first");

    println!("the failed replica returns, and forks the cluster");
    home.env.start()?;
    home.env.run(&["cluster", "fork", "shop", "fork"])?;
    let fork = home.env.kubectl("fork")?;
    start(&fork, &pod("forked", "data"))?;
    assert_eq!(shell(&fork, "forked", "cat /data/file")?, "second");
    let report: serde_json::Value =
        serde_json::from_str(&home.env.root_kubectl().output(&["get", "--raw", "/doctor"])?)?;
    for check in ["nfs", "files"] {
        let finding = report["findings"].as_array().into_iter().flatten().find(|finding| finding["check"] == check);
        ensure!(finding.is_some_and(|finding| finding["severity"] == "ok"), "{check}: {report}");
    }

    println!("the volumes and the snapshot are deleted");
    let exported = Path::new(vm::EXPORT).join(&cluster).join(Kind::Volumes.declaration().name);
    ensure!(fs::read_dir(&exported)?.count() == 3, "expected two volumes and a snapshot");
    kubectl.run_ok(&["delete", "pods,pvc,volumesnapshots", "--all"])?;
    // The count includes the `.nfs` file that a client leaves if it deletes an open file.
    until("the deletion of the images", WAIT_TIMEOUT, || Ok(fs::read_dir(&exported)?.count() == 0))
        .map_err(|error| error.context(kubectl.output(&["events", "--all-namespaces"]).unwrap_or_default()))?;

    println!("the clusters are deleted, one with a volume in use");
    let clusters = [cluster, fork.logical_cluster()?];
    survivor.env.root_kubectl().run_ok(&["delete", "clusters", "--all"])?;
    for cluster in clusters {
        ensure!(!Path::new(vm::EXPORT).join(&cluster).exists(), "{cluster} has left files");
    }
    home.env.wait_for_no_machines()?;
    survivor.env.wait_for_no_machines()?;
    home.env.teardown()?;
    fleet.teardown()
}

/// Returns the path at which a replica sees the image of a claim.
fn image_of(kubectl: &Kubectl, replica: &Replica, cluster: &str, claim: &str) -> Result<PathBuf> {
    let name = kubectl.output(&["get", "pvc", claim, "-o=jsonpath={.spec.volumeName}.img"])?;
    Ok(Kind::Volumes.path(&replica.state_dir(), cluster).join(name))
}

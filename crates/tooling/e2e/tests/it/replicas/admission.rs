//! The checks that refuse the start of a replica.

use super::fleet::Fleet;
use anyhow::{Context, Result, ensure};
use e2e::ingress::free_port;
use e2e::stores::Etcd;
use e2e::{Artifacts, Mode, TestEnv};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;

/// Requires that a server refuses to start, with all of `expected` in its message.
pub(super) fn expect_refusal(env: TestEnv, expected: &[&str]) -> Result<()> {
    let error = format!("{:#}", env.start().err().with_context(|| format!("expected a refusal with {expected:?}"))?);
    ensure!(expected.iter().all(|text| error.contains(text)), "expected {expected:?} in: {error}");
    env.discard()
}

/// Starts one replica, and returns its directory `clusters` too.
fn start_first(etcd: &Etcd) -> Result<(Fleet, PathBuf)> {
    let store_url = |proxies: &[SocketAddr]| etcd.url_for(proxies, "replicas");
    let fleet = Fleet::start(Mode::InProcess, 1, &etcd.addresses(), store_url, &["--replica-lease=1m"])?;
    let clusters = fleet.replicas[0].state_dir().join("clusters");
    Ok((fleet, clusters))
}

mod long {
    use super::*;

    #[test]
    fn a_replica_with_other_locks_flags_or_an_unreachable_address_is_refused() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let (fleet, clusters) = start_first(&etcd)?;
        fleet.wait_until_balanced()?;
        // A copy has the directory's ID, but its own locks.
        let copy = tempfile::tempdir()?;
        fs::copy(clusters.join(".directory-id"), copy.path().join(".directory-id"))?;
        let own_locks = fleet.candidate(copy.path(), &[])?;
        let other_flags = fleet.candidate(&clusters, &["--hold=7m", "--max-cluster-storage=3Gi"])?;
        let wrong_address =
            fleet.candidate(&clusters, &[&format!("--replica-address={}", fleet.replicas[0].address)])?;
        let cases: [(TestEnv, &[&str]); 3] = [
            (own_locks, &["does not exclude this replica", "NFSv4"]),
            (other_flags, &["scaling.holdSeconds", "420 here", "--max-cluster-storage", "--skip-replica-check flags"]),
            (wrong_address, &["it cannot reach this replica", "leads to the replica", "--replica-address"]),
        ];
        // Each refusal waits for heartbeats, so they run concurrently.
        thread::scope(|scope| {
            let refusals = cases.map(|(env, expected)| scope.spawn(move || expect_refusal(env, expected)));
            refusals.into_iter().try_for_each(|refusal| refusal.join().unwrap())
        })?;
        // No refused replica remains in the table.
        fleet.wait_until_balanced()?;
        fleet.teardown()
    }

    #[test]
    fn replicas_start_together_and_change_a_flag_one_after_the_other() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let (fleet, clusters) = start_first(&etcd)?;
        let first = &fleet.replicas[0];
        first.env.stop()?;
        let unreachable = fleet.candidate(&clusters, &[&format!("--replica-address=127.0.0.1:{}", free_port()?)])?;
        expect_refusal(unreachable, &["cannot reach itself", "--skip-replica-check address"])?;

        let second = fleet.candidate(&clusters, &[])?;
        let mut second = thread::scope(|scope| {
            let starting = scope.spawn(move || second.start().map(|()| second));
            first.env.start()?;
            starting.join().unwrap()
        })?;

        let flags: Vec<&str> = fleet.flags.iter().map(String::as_str).collect();
        second.stop()?;
        second.set_flags(&[&flags[..], &["--hold=7m", "--skip-replica-check=flags"]].concat());
        second.start()?;
        // A replica that has the old flag can restart during the change.
        first.env.stop()?;
        first.env.start()?;
        second.teardown()?;
        fleet.teardown()
    }

    #[test]
    fn the_migrated_server_starts_before_any_other_replica() -> Result<()> {
        let etcd = Etcd::start(1)?;
        let mut migrated = TestEnv::simulated(&[])?;
        migrated.stop()?;
        migrated.run(&["admin", "store", "migrate", "--to", &etcd.url()])?;
        let state_dir = migrated.directory().join("state");
        let store_flag = format!("--store={}", etcd.url());
        let key_flag = format!("--encryption-key-file={}", state_dir.join("encryption.key").display());
        let flags = [&*store_flag, &key_flag, "--replica-lease=1m"];
        fs::create_dir_all(state_dir.join("clusters"))?;
        let new_replica = || {
            let mut env = TestEnv::without_server(Artifacts::from_environment()?, &flags)?;
            env.set_mode(Mode::InProcess)?;
            std::os::unix::fs::symlink(state_dir.join("clusters"), env.directory().join("state/clusters"))?;
            anyhow::Ok(env)
        };
        let name = fs::read_to_string(state_dir.join("replica-name"))?;
        expect_refusal(new_replica()?, &[name.trim(), "Start that server first"])?;

        migrated.set_flags(&flags);
        migrated.start()?;
        let second = new_replica()?;
        second.start()?;
        second.teardown()?;
        migrated.teardown()
    }
}

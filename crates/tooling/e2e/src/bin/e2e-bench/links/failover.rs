//! Kills the leader, and checks that its nodes return and that the other nodes are not interrupted.

use super::cluster::Cluster;
use super::deployment::{Deployment, REPLICAS, read_shards};
use super::usage::{self, CpuMeter};
use anyhow::{Context, Result, ensure};
use e2e::gateway::block_on;
use e2e::service::Load;
use e2e::{WAIT_TIMEOUT, until};
use futures_util::future::join_all;
use jiff::Timestamp;
use replicas::{Shard, Shards};
use std::time::{Duration, Instant};

const WRITERS_PER_REPLICA: usize = 4;
const WRITE_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The I/O of an interrupted disk waits instead of failing. A node needs this long to detect that its peer has failed.
const MIN_INTERRUPTION: Duration = Duration::from_secs(4);
/// The default `--market-grace-period`, after which a node is replaced.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn run(deployment: &Deployment, clusters: &[Cluster]) -> Result<()> {
    let leader = deployment.initial_owner(Shard::ROOT)?;
    let (of_leader, of_followers): (Vec<_>, Vec<_>) = clusters.iter().partition(|cluster| cluster.owner == leader);
    let pods_before = clusters.iter().map(Cluster::pods_by_node).collect::<Result<Vec<_>>>()?;
    let leader_writers = start_writers(&of_leader, WRITERS_PER_REPLICA)?;
    let follower_writers = start_writers(&of_followers, WRITERS_PER_REPLICA * (REPLICAS - 1))?;
    deployment.check_no_lost_shards()?;

    eprintln!("==> killing the leader, replica {leader}");
    let meter = CpuMeter::start()?;
    let killed_at = Instant::now();
    deployment.replicas[leader].env().crash();
    until("new owners of the leader's shards", WAIT_TIMEOUT, || {
        let mut owned = Shards::NONE;
        for (_, replica) in deployment.running_replicas() {
            owned = owned | read_shards(replica)?;
        }
        Ok(owned == Shards::ALL)
    })?;
    let taken_over_at = Timestamp::now();
    println!("\nAfter the leader was killed:\n- All shards had an owner after {:.1?}.", killed_at.elapsed());
    let returned = wait_for_return(&of_leader, killed_at);
    println!("- Until then, {}.", meter.read(deployment)?);
    println!("- The slowest write to a node of another replica took {:.2?}.", follower_writers.slowest());
    returned?;

    eprintln!("==> checking every node");
    for cluster in &of_followers {
        for ordinal in 0..cluster.nodes {
            block_on(cluster.write(ordinal)).with_context(|| cannot_write(cluster, ordinal))?;
        }
    }
    for (cluster, pods) in clusters.iter().zip(pods_before) {
        let heartbeats = format!("the heartbeats of {}", cluster.handle);
        until(&heartbeats, RETURN_TIMEOUT, || cluster.has_heartbeats_since(taken_over_at))?;
        ensure!(cluster.pods_by_node()? == pods, "a node or a Pod of {} was replaced", cluster.handle);
    }
    usage::print_replicas(deployment);

    println!("\nWrites through Ingresses:");
    leader_writers.finish()?;
    follower_writers.expect_no_errors()?;
    let slowest = follower_writers.slowest();
    follower_writers.finish()?;
    ensure!(slowest < MIN_INTERRUPTION, "a write to a node of another replica took {slowest:.1?}");
    Ok(())
}

/// Starts a client for each of the first `count` clusters, which writes a value through the Ingress and reads it back.
fn start_writers(clusters: &[&Cluster], count: usize) -> Result<Load> {
    let mut load = Load::default();
    for cluster in clusters.iter().take(count) {
        let site = cluster.site()?;
        site.wait_for("/", 200, "")?;
        load.add_with_interval(format!("{} of replica {}", cluster.handle, cluster.owner), WRITE_INTERVAL, move || {
            let value = Timestamp::now().to_string();
            site.put("/time", &value)?;
            site.expect("/time", 200, &value)
        });
    }
    load.expect_no_errors()?;
    Ok(load)
}

fn wait_for_return(clusters: &[&Cluster], killed_at: Instant) -> Result<()> {
    let results = block_on(join_all(clusters.iter().map(|cluster| write_to_each_node(cluster, killed_at))));
    let returned = results.iter().flatten().count();
    let times = results.into_iter().collect::<Result<Vec<_>>>();
    let mut times =
        times.with_context(|| format!("{returned} of the leader's {} clusters returned", clusters.len()))?;
    times.sort();
    println!(
        "- All nodes had written again after {:.1?} in the leader's first cluster, {:.1?} in the median and {:.1?} in the last.",
        times[0],
        times[times.len() / 2],
        times[times.len() - 1]
    );
    Ok(())
}

/// Returns the time from the kill to the last write. It tries one node at a time, to limit the load of its retries.
async fn write_to_each_node(cluster: &Cluster, killed_at: Instant) -> Result<Duration> {
    for ordinal in 0..cluster.nodes {
        while let Err(error) = cluster.write(ordinal).await {
            if killed_at.elapsed() > RETURN_TIMEOUT {
                return Err(error.context(cannot_write(cluster, ordinal)));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(killed_at.elapsed())
}

fn cannot_write(cluster: &Cluster, ordinal: usize) -> String {
    format!("cannot write to Pod {ordinal} of {}", cluster.handle)
}

//! Throttles the replicas, kills the leader, and freezes the store, the link relay and the remaining replicas.
//!
//! The replicas share one CPU quota, so their load stays the same when the leader is gone. A load of 80% means that they
//! used 80% of that quota before they were throttled.

use super::cluster::Cluster;
use super::deployment::Deployment;
use super::throttle::{Throttle, signal_all};
use super::writers::{WRITE_INTERVAL, Writers};
use crate::data::cpu::milliseconds_of;
use anyhow::{Context, Result, ensure};
use replicas::Shard;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::thread::sleep;
use std::time::{Duration, Instant};

const FREEZE_TIME: Duration = Duration::from_secs(60);
/// A recovery gets only the CPU time that the writers and the heartbeats leave.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// The quota is enforced in steps, and a process can exceed it briefly.
const QUOTA_TOLERANCE: f64 = 1.1;

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    FreezeStore,
    FreezeRelay,
    FreezeReplicas,
}

impl Fault {
    /// The kill is first, because a freeze can change the leader, and the clients avoid only the first one.
    const ALL: [Self; 4] = [Self::KillLeader, Self::FreezeStore, Self::FreezeRelay, Self::FreezeReplicas];

    fn description(self) -> &'static str {
        match self {
            Self::KillLeader => "the kill of the leader",
            Self::FreezeStore => "the freeze of the store",
            Self::FreezeRelay => "the freeze of the link relay",
            Self::FreezeReplicas => "the freeze of all replicas",
        }
    }
}

/// Measures the CPU time of the replicas for `duration`, and then injects each fault at a load of `load_percent`.
pub(super) fn run(
    deployment: &mut Deployment,
    clusters: &[Cluster],
    load_percent: u16,
    duration: Duration,
) -> Result<()> {
    let pods_before = clusters.iter().map(Cluster::pods_by_node).collect::<Result<Vec<_>>>()?;
    let machines_before = list_machines(deployment)?;
    ensure!(!machines_before.is_empty(), "the bidders have no VMs");
    let writers = Writers::start(clusters);
    writers.wait_for_writes(100, RECOVERY_TIMEOUT)?;

    let duration = duration.max(WRITE_INTERVAL);
    eprintln!("==> measuring the replicas' CPU time for {duration:?}");
    let needed_cores = measure_cores(deployment, duration)?;
    let quota_cores = needed_cores * 100.0 / f64::from(load_percent);
    let mut throttle = Throttle::start(&replica_pids(deployment)?, quota_cores)?;
    println!(
        "\nAt a load of {load_percent}%, the replicas need {needed_cores:.3} cores, and get {quota_cores:.3} through {}:",
        throttle.method()
    );
    let used_cores = measure_cores(deployment, duration)?;
    ensure!(used_cores <= quota_cores * QUOTA_TOLERANCE, "the throttled replicas have used {used_cores:.3} cores");
    deployment.check_no_lost_shards()?;

    let working_percent = (100 * 100 / usize::from(load_percent)).min(100);
    for fault in Fault::ALL {
        let description = fault.description();
        eprintln!("==> injecting {description}");
        throttle = inject(fault, deployment, throttle, quota_cores)?;
        let ended_at = Instant::now();
        let recovered = writers.wait_for_writes(working_percent, RECOVERY_TIMEOUT);
        check_machines(deployment, &machines_before).with_context(|| format!("after {description}"))?;
        recovered.with_context(|| format!("no recovery from {description}"))?;
        println!("- {working_percent}% of the writers had written {:.0?} after {description}.", ended_at.elapsed());
    }

    drop(throttle);
    writers.wait_for_writes(100, RECOVERY_TIMEOUT).context("no recovery after the end of the throttle")?;
    check_machines(deployment, &machines_before)?;
    for (cluster, pods) in clusters.iter().zip(pods_before) {
        ensure!(cluster.pods_by_node()? == pods, "a node or a Pod of {} was replaced", cluster.handle);
    }
    writers.verify(deployment)
}

/// Returns the throttle of the replicas that run after the fault.
fn inject(fault: Fault, deployment: &mut Deployment, throttle: Throttle, quota_cores: f64) -> Result<Throttle> {
    match fault {
        Fault::KillLeader => {
            drop(throttle);
            deployment.replicas[deployment.initial_owner(Shard::ROOT)?].env().crash();
            Throttle::start(&replica_pids(deployment)?, quota_cores)
        }
        Fault::FreezeStore => {
            deployment.postgres.freeze()?;
            sleep(FREEZE_TIME);
            deployment.postgres.thaw()?;
            Ok(throttle)
        }
        Fault::FreezeRelay => {
            let pids = [deployment.relay.pid()?];
            signal_all(&pids, Signal::STOP)?;
            sleep(FREEZE_TIME);
            signal_all(&pids, Signal::CONT)?;
            Ok(throttle)
        }
        Fault::FreezeReplicas => {
            // A throttle that uses signals would end the freeze.
            drop(throttle);
            let pids = replica_pids(deployment)?;
            signal_all(&pids, Signal::STOP)?;
            sleep(FREEZE_TIME);
            let throttle = Throttle::start(&pids, quota_cores)?;
            signal_all(&pids, Signal::CONT)?;
            Ok(throttle)
        }
    }
}

fn replica_pids(deployment: &Deployment) -> Result<Vec<u32>> {
    deployment.running_replicas().map(|(_, replica)| replica.pid()).collect()
}

/// Returns the average number of cores that the replicas use together during `duration`.
fn measure_cores(deployment: &Deployment, duration: Duration) -> Result<f64> {
    let pids = replica_pids(deployment)?;
    let before = milliseconds_of(&pids)?;
    let started_at = Instant::now();
    sleep(duration);
    Ok((milliseconds_of(&pids)? - before) / (started_at.elapsed().as_secs_f64() * 1000.0))
}

fn list_machines(deployment: &Deployment) -> Result<BTreeSet<OsString>> {
    let mut machines = BTreeSet::new();
    for host in &deployment.hosts {
        machines.extend(host.simulator.machine_ids()?);
    }
    Ok(machines)
}

fn check_machines(deployment: &Deployment, before: &BTreeSet<OsString>) -> Result<()> {
    let machines = list_machines(deployment)?;
    let released = before.difference(&machines).count();
    let added = machines.difference(before).count();
    ensure!(released == 0 && added == 0, "{released} VMs were released, and {added} were rented");
    Ok(())
}

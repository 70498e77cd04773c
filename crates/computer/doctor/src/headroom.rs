//! Reports the load of this process, and whether the other replicas could take over its clusters.
//!
//! No finding is an error, because an overload passes by itself.

use super::{Checks, Finding};
use futures_util::future::join_all;
use parking_lot::Mutex;
use replicas::{Phase, Replica};
use runtime::load::OVERLOAD_DELAY;
use runtime::{BoxError, TaskSet, error_chain};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use server_base::peers::Peers;
use server_base::tasks::spawn_until_shutdown;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOAD_CHECK: &str = "load";
const FAILOVER_CHECK: &str = "failover";
/// The service that responds with a replica's [`Usage`].
const SERVICE: &str = "load";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The CPU use is the average over this many intervals.
const MAX_SAMPLES: usize = 12;
/// Above this share of the CPUs, there is too little left for the reconnects after a failure.
const MAX_CPU_SHARE: f64 = 0.8;
const ADD_CAPACITY: &str = "give the server more CPUs, or add a replica";

/// The load of one process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Usage {
    queue_delay: Duration,
    used_cores: f64,
    available_cores: f64,
}

impl Usage {
    fn is_overloaded(&self) -> bool {
        self.queue_delay > OVERLOAD_DELAY
    }
}

#[derive(Clone, Copy)]
struct Sample {
    time: Instant,
    cpu_time: Duration,
}

impl Sample {
    fn now() -> Self {
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        Self { time: Instant::now(), cpu_time }
    }
}

/// Measures the [`Usage`] of this process. Clones share the same state.
#[derive(Clone)]
struct Meter {
    samples: Arc<Mutex<VecDeque<Sample>>>,
    available_cores: f64,
}

impl Meter {
    fn new() -> Self {
        let available_cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        Self { samples: Arc::default(), available_cores }
    }

    fn record(&self) {
        let mut samples = self.samples.lock();
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(Sample::now());
    }

    fn usage(&self) -> Usage {
        let oldest = self.samples.lock().front().copied();
        let used_cores = oldest.map_or(0.0, |oldest| used_cores(oldest, Sample::now()));
        Usage { queue_delay: runtime::load::current().queue_delay, used_cores, available_cores: self.available_cores }
    }
}

/// A shorter period than one interval would report the server's start as its load.
fn used_cores(first: Sample, last: Sample) -> f64 {
    let period = last.time.saturating_duration_since(first.time).max(SAMPLE_INTERVAL);
    last.cpu_time.saturating_sub(first.cpu_time).as_secs_f64() / period.as_secs_f64()
}

/// Adds the checks, records the metrics, and tells the other replicas this one's load.
pub fn start(
    checks: &Checks,
    server: &apiserver::Server,
    replica: Option<&Replica>,
    peers: &Peers,
    tasks: &mut TaskSet,
) {
    let meter = Meter::new();
    checks.register_with(LOAD_CHECK, meter.clone(), |meter| std::future::ready(vec![judge_load(meter.usage())]));
    if let Some(replica) = replica {
        checks.register_with(FAILOVER_CHECK, (meter.clone(), replica.clone(), peers.clone()), check_failover);
    }

    let served_meter = meter.clone();
    peers.serve_calls(SERVICE, tasks, move |_| {
        std::future::ready(serde_json::to_vec(&served_meter.usage()).map_err(BoxError::from))
    });

    let metrics = server.metrics();
    spawn_until_shutdown(tasks, "load metrics", move || {
        let meter = meter.clone();
        let metrics = metrics.clone();
        async move {
            loop {
                let usage = meter.usage();
                metrics.load.set(usage.queue_delay, usage.used_cores, usage.available_cores);
                meter.record();
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        }
    });
}

fn judge_load(usage: Usage) -> Finding {
    let message = format!(
        "tasks wait {} ms, and the server uses {:.1} of {} CPUs",
        usage.queue_delay.as_millis(),
        usage.used_cores,
        usage.available_cores
    );
    if usage.is_overloaded() {
        let message = format!("{message}. It is overloaded, so it neither rents nodes nor replaces silent ones");
        Finding::warning(LOAD_CHECK, message, format!("stop other work on this host, {ADD_CAPACITY}"))
    } else if usage.used_cores > usage.available_cores * MAX_CPU_SHARE {
        Finding::warning(LOAD_CHECK, message, ADD_CAPACITY)
    } else {
        Finding::ok(LOAD_CHECK, message)
    }
}

async fn check_failover((meter, replica, peers): (Meter, Replica, Peers)) -> Vec<Finding> {
    let table = replica.table();
    if table.members.len() < 2 {
        return Vec::new();
    }
    let mut calls = Vec::new();
    for (name, member) in &table.members {
        if *name != replica.options().name && member.phase == Phase::Ready {
            calls.push(ask(&peers, &member.address));
        }
    }
    let others = join_all(calls).await;
    vec![judge_failover(meter.usage(), &others)]
}

async fn ask(peers: &Peers, address: &str) -> Option<Usage> {
    let response = tokio::time::timeout(CALL_TIMEOUT, peers.call(address, SERVICE, &[])).await.ok()?;
    match response {
        Ok(json) => serde_json::from_slice(&json).ok(),
        Err(error) => {
            tracing::debug!(address, error = error_chain(&error), "cannot ask a replica for its load");
            None
        }
    }
}

/// `others` has an entry for each other replica that is ready, which is `None` if it has not reported its load.
fn judge_failover(own: Usage, others: &[Option<Usage>]) -> Finding {
    if others.is_empty() {
        let message = "no other replica is ready to take over this one's clusters";
        return Finding::warning(FAILOVER_CHECK, message, "start another replica; `admin status` lists them");
    }
    let mut needed_cores = own.used_cores;
    let mut available_cores = 0.0;
    for other in others.iter().flatten().filter(|other| !other.is_overloaded()) {
        needed_cores += other.used_cores;
        available_cores += other.available_cores;
    }
    let message = format!(
        "without this replica, the others that are not overloaded would use {needed_cores:.1} of {available_cores} CPUs"
    );
    let unreported = others.iter().filter(|other| other.is_none()).count();
    if needed_cores < available_cores * MAX_CPU_SHARE {
        Finding::ok(FAILOVER_CHECK, message)
    } else if unreported > 0 {
        let message = format!("{unreported} other replica(s) do not report their load");
        Finding::unknown(FAILOVER_CHECK, message, "run `doctor` on them, and check that they run this release")
    } else {
        let message = format!("{message}, so they could not take over");
        Finding::warning(FAILOVER_CHECK, message, "give the other replicas more CPUs, or add a replica")
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;

    fn usage(delay_millis: u64, used_cores: f64) -> Usage {
        Usage { queue_delay: Duration::from_millis(delay_millis), used_cores, available_cores: 2.0 }
    }

    #[test]
    fn a_high_load_is_a_warning() {
        for (usage, expected) in
            [(usage(1, 1.5), Severity::Ok), (usage(1, 1.7), Severity::Warning), (usage(5000, 0.1), Severity::Warning)]
        {
            assert_eq!(judge_load(usage).severity, expected, "{usage:?}");
        }
    }

    #[test]
    fn the_other_replicas_need_room_for_the_load_of_this_one() {
        let half_used = Some(usage(1, 1.0));
        let overloaded = Some(usage(500, 0.1));
        for (others, severity, is_unknown) in [
            (vec![], Severity::Warning, false),
            (vec![Some(usage(1, 0.5))], Severity::Ok, false),
            (vec![half_used], Severity::Warning, false),
            (vec![half_used, half_used], Severity::Ok, false),
            (vec![overloaded], Severity::Warning, false),
            (vec![half_used, None], Severity::Warning, true),
            (vec![half_used, half_used, None], Severity::Ok, false),
        ] {
            let finding = judge_failover(usage(1, 1.0), &others);
            assert_eq!((finding.severity, finding.unknown), (severity, is_unknown), "{others:?}");
        }
    }

    #[test]
    fn the_cpu_use_is_an_average() {
        let first = Sample { time: Instant::now(), cpu_time: Duration::from_secs(100) };
        let last = Sample { time: first.time + Duration::from_secs(60), cpu_time: Duration::from_secs(190) };
        assert_eq!(used_cores(first, last), 1.5);
    }
}

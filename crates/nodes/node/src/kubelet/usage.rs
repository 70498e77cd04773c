//! Measures the CPU and memory usage of the node and its containers. Samples are taken only on request.

use crate::container::{Runtime, Usage};
use crate::pod::views::PodViews;
use node_api::stats::{self, ContainerStats, PodStats, Summary};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// CPU usage is averaged since the previous request, within these bounds.
const MIN_WINDOW: Duration = Duration::from_secs(1);
const MAX_WINDOW: Duration = Duration::from_secs(60);
/// Requests within this time get the same summary.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Remembers the latest sample and its summary.
#[derive(Default)]
pub(super) struct UsageSampler(Mutex<Option<(Sample, Summary)>>);

/// The cgroup counters at one instant.
#[derive(Clone)]
struct Sample {
    taken_at: Instant,
    node: Usage,
    /// The running containers by ID.
    containers: HashMap<String, Usage>,
}

impl Sample {
    fn take(runtime: &Runtime) -> Self {
        let running = runtime.ids().into_iter().filter(|id| runtime.is_running(id));
        let containers = running.filter_map(|id| runtime.usage(&id).ok().map(|usage| (id, usage))).collect();
        Self { taken_at: Instant::now(), node: runtime.node_usage(), containers }
    }

    fn covers_running_containers(&self, runtime: &Runtime) -> bool {
        runtime.ids().iter().all(|id| self.containers.contains_key(id) || !runtime.is_running(id))
    }
}

impl UsageSampler {
    pub(super) async fn summary(&self, runtime: &Runtime, pods: &PodViews) -> Summary {
        let mut latest = self.0.lock().await;
        let start = match &*latest {
            Some((sample, summary)) if sample.taken_at.elapsed() < CACHE_TTL => return summary.clone(),
            Some((sample, _))
                if sample.taken_at.elapsed() < MAX_WINDOW && sample.covers_running_containers(runtime) =>
            {
                sample.clone()
            }
            _ => Sample::take(runtime),
        };
        tokio::time::sleep_until((start.taken_at + MIN_WINDOW).into()).await;
        let end = Sample::take(runtime);
        let summary = summarize(&start, &end, pods);
        *latest = Some((end, summary.clone()));
        summary
    }
}

/// Omits containers that did not run for the whole window.
fn summarize(start: &Sample, end: &Sample, pods: &PodViews) -> Summary {
    let window = end.taken_at - start.taken_at;
    let average = |start: &Usage, end: &Usage| {
        let cpu_nanoseconds = u128::from(end.cpu_nanoseconds.saturating_sub(start.cpu_nanoseconds));
        let cpu_nanocores =
            u64::try_from(cpu_nanoseconds * 1_000_000_000 / window.as_nanos().max(1)).unwrap_or(u64::MAX);
        stats::Usage { cpu_nanocores, memory_working_set_bytes: end.memory_working_set }
    };
    let pods = pods.all().into_iter().map(|(uid, pod)| {
        let containers = pod.containers.into_iter().filter_map(|(name, container)| {
            let id = container.id?;
            Some(ContainerStats { name, usage: average(start.containers.get(&id)?, end.containers.get(&id)?) })
        });
        PodStats { namespace: pod.namespace, name: pod.name, uid, containers: containers.collect() }
    });
    let pods: Vec<_> = pods.filter(|pod| !pod.containers.is_empty()).collect();
    // The root cgroup counts timer ticks, some of which a VM misses on a busy host. Other cgroups count exact times.
    let container_nanocores =
        pods.iter().flat_map(|pod| &pod.containers).map(|container| container.usage.cpu_nanocores);
    let mut node = average(&start.node, &end.node);
    node.cpu_nanocores = node.cpu_nanocores.max(container_nanocores.sum());
    Summary {
        timestamp: crate::node_object::now_rfc3339(),
        window_milliseconds: u64::try_from(window.as_millis()).unwrap_or(u64::MAX),
        node,
        pods,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::views::{ContainerView, PodView};

    #[test]
    fn cpu_is_averaged_over_the_window_and_memory_is_current() {
        let usage = |cpu_milliseconds: u64, memory_working_set| Usage {
            cpu_nanoseconds: cpu_milliseconds * 1_000_000,
            memory_working_set,
            ..Usage::default()
        };
        let start = Sample {
            taken_at: Instant::now(),
            node: usage(1000, 1),
            containers: [("old".into(), usage(100, 1))].into(),
        };
        let containers = [("old".into(), usage(600, 4096)), ("new".into(), usage(10, 1))].into();
        let end = Sample { taken_at: start.taken_at + Duration::from_secs(2), node: usage(4000, 8192), containers };
        let pods = PodViews::default();
        for id in ["old", "new"] {
            let container = ContainerView { id: Some(id.into()), ..ContainerView::default() };
            pods.set(id, PodView { containers: [("main".into(), container)].into(), ..PodView::default() });
        }
        let summary = summarize(&start, &end, &pods);
        assert_eq!(summary.window_milliseconds, 2000);
        assert_eq!(summary.node, stats::Usage { cpu_nanocores: 1_500_000_000, memory_working_set_bytes: 8192 });
        let [pod] = summary.pods.as_slice() else { panic!("expected only the older Pod: {summary:?}") };
        assert_eq!(
            pod.containers[0].usage,
            stats::Usage { cpu_nanocores: 250_000_000, memory_working_set_bytes: 4096 }
        );
    }
}

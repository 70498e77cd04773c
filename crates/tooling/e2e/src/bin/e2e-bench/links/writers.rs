//! Writes new keys to each node's volume and to each cluster's store, and checks that no acknowledged one is lost.

use super::cluster::Cluster;
use super::deployment::Deployment;
use anyhow::{Context, Result, ensure};
use e2e::gateway::block_on;
use e2e::{WAIT_TIMEOUT, until};
use parking_lot::Mutex;
use runtime::Shutdown;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time between the starts of two writes of one writer.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_secs(10);

struct Writer {
    /// Makes the keys unique.
    number: usize,
    cluster: Cluster,
    /// The Pod to whose volume it writes, or `None` if it creates ConfigMaps.
    ordinal: Option<usize>,
    /// The start and the key of each acknowledged write.
    acknowledged: Mutex<Vec<(Instant, String)>>,
}

impl Writer {
    async fn run(&self, delay: Duration) {
        tokio::time::sleep(delay).await;
        for sequence in 0..u64::MAX {
            let key = format!("k{}-{sequence}", self.number);
            let started_at = Instant::now();
            let result = match self.ordinal {
                Some(ordinal) => self.cluster.write_key(ordinal, &key).await,
                None => self.cluster.create_config_map(&key).await,
            };
            if result.is_ok() {
                self.acknowledged.lock().push((started_at, key));
            }
            tokio::time::sleep(WRITE_INTERVAL.saturating_sub(started_at.elapsed())).await;
        }
    }

    fn has_written_since(&self, time: Instant) -> bool {
        self.acknowledged.lock().last().is_some_and(|(started_at, _)| *started_at >= time)
    }
}

/// Dropping it stops the writers.
pub(super) struct Writers {
    writers: Vec<Arc<Writer>>,
    stop: Shutdown,
}

impl Writers {
    /// Starts the writers, evenly spread over one interval.
    pub(super) fn start(clusters: &[Cluster]) -> Self {
        let mut writers = Vec::new();
        for cluster in clusters {
            for ordinal in (0..cluster.nodes).map(Some).chain([None]) {
                let number = writers.len();
                let acknowledged = Mutex::default();
                writers.push(Arc::new(Writer { number, cluster: cluster.clone(), ordinal, acknowledged }));
            }
        }
        let stop = Shutdown::new();
        block_on(async {
            for writer in &writers {
                let delay = WRITE_INTERVAL.mul_f64(writer.number as f64 / writers.len() as f64);
                let (stop, writer) = (stop.clone(), Arc::clone(writer));
                runtime::spawn(async move { stop.unless_triggered(writer.run(delay)).await });
            }
        });
        Self { writers, stop }
    }

    /// Waits until `percent` of the writers have completed a write that began after this call.
    pub(super) fn wait_for_writes(&self, percent: usize, timeout: Duration) -> Result<()> {
        let started_at = Instant::now();
        let total = self.writers.len();
        let needed = (total * percent).div_ceil(100);
        let count_working = || self.writers.iter().filter(|writer| writer.has_written_since(started_at)).count();
        until("new writes", timeout, || Ok(count_working() >= needed))
            .with_context(|| format!("{} of {total} writers have written again, but {needed} must", count_working()))
    }

    /// Stops the writers, and checks that the store or the server's volumes have each acknowledged key.
    pub(super) fn verify(self, deployment: &Deployment) -> Result<()> {
        self.stop.trigger();
        // A write that is acknowledged after this copy may be missing from what is read below.
        let acknowledged: Vec<_> = self.writers.iter().map(|writer| writer.acknowledged.lock().clone()).collect();
        let keys_on_volumes = read_keys_on_volumes(deployment)?;
        let mut count = 0;
        for (writer, writes) in self.writers.iter().zip(acknowledged) {
            let mut config_maps = BTreeSet::new();
            if writer.ordinal.is_none() {
                until("the list of ConfigMaps", WAIT_TIMEOUT, || {
                    config_maps = writer.cluster.config_map_names()?;
                    Ok(true)
                })?;
            }
            let (place, stored) =
                if writer.ordinal.is_some() { ("volumes", &keys_on_volumes) } else { ("store", &config_maps) };
            let lost: Vec<_> = writes.iter().map(|(_, key)| key).filter(|key| !stored.contains(*key)).collect();
            ensure!(
                lost.is_empty(),
                "acknowledged writes to the {place} of {} were lost: {lost:?}",
                writer.cluster.handle
            );
            count += writes.len();
        }
        println!("- All {count} acknowledged writes are stored.");
        Ok(())
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.stop.trigger();
    }
}

/// Reads the files in the replicas' shared directory, because a node would respond from its cache.
fn read_keys_on_volumes(deployment: &Deployment) -> Result<BTreeSet<String>> {
    let mut keys = BTreeSet::new();
    for cluster in fs::read_dir(deployment.gateway().env.directory().join("state/clusters"))? {
        let volumes = cluster?.path().join("volumes");
        if !volumes.is_dir() {
            continue;
        }
        for volume in fs::read_dir(volumes)? {
            let path = volume?.path();
            if path.extension().is_some_and(|extension| extension == "img") {
                let files = block_on(simulated_node::files_in_image(fs::read(&path)?));
                let files = files.with_context(|| format!("cannot read {}", path.display()))?;
                keys.extend(files.iter().map(|file| file.trim_matches('/').to_owned()));
            }
        }
    }
    Ok(keys)
}

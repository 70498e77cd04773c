//! The node count of a cluster over time.

use serde::{Deserialize, Serialize};

const MAX_SAMPLES: usize = 512;

/// The most recent changes of a cluster's node count, and its total node time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeHistory {
    /// Oldest first. Each count holds until the next sample.
    pub samples: Vec<NodeSample>,
    /// The node time from the creation of the cluster to the last sample. Dropping old samples does not reduce it.
    pub node_seconds: u64,
}

/// The node count at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSample {
    /// Unix time in seconds.
    pub time: i64,
    /// The number of nodes.
    pub nodes: u32,
}

impl NodeHistory {
    /// Appends a sample, and drops the oldest one if the history is full.
    pub fn record(&mut self, mut time: i64, nodes: u32) {
        if let Some(last) = self.samples.last() {
            // The clock may have been set back.
            time = time.max(last.time);
            self.node_seconds += time.abs_diff(last.time) * u64::from(last.nodes);
        }
        if self.samples.len() >= MAX_SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(NodeSample { time, nodes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_survives_dropped_samples_and_clock_changes() {
        let mut history = NodeHistory::default();
        for minute in 0..1000 {
            history.record(minute * 60, 2);
            history.record(minute * 60 + 10, 0);
        }
        history.record(0, 1);
        assert_eq!((history.node_seconds, history.samples.len()), (20_000, MAX_SAMPLES));
        assert!(history.samples.is_sorted_by_key(|sample| sample.time));
    }
}

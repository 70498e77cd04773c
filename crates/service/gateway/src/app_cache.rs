//! Keeps each caller's last list of apps, so that the next list reads only the clusters that have changed.
//!
//! An entry is reused only if the store confirms that its cluster has had no write, so it is never stale. It has been
//! read with the caller's own rights, and no other caller gets it.

use crate::Result;
use crate::auth::Caller;
use crate::cluster::check_ready;
use api::Cluster;
use api::account::MemberRole;
use atproto::Did;
use deploy::App;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

/// Enough for about 4,000 clusters with one app each. Further clusters are read for each list.
const MAX_SNAPSHOT_BYTES: usize = 2 << 20;
const MAX_TOTAL_BYTES: usize = 4 << 20;
const MAX_SNAPSHOTS: usize = 256;

/// The snapshots, from the least to the most recently used.
#[derive(Default)]
pub(crate) struct AppCache(Mutex<VecDeque<(Reader, Arc<Snapshot>)>>);

/// Identifies the callers that see the same clusters with the same limits.
#[derive(Clone, PartialEq, Eq)]
struct Reader {
    account: Did,
    user: Did,
    token_id: Option<String>,
    is_unlimited: bool,
}

/// The apps of some clusters, each read at `revision` of the store or later.
#[derive(Default)]
struct Snapshot {
    revision: u64,
    /// By logical cluster.
    entries: HashMap<String, Arc<Entry>>,
    bytes: usize,
}

struct Entry {
    /// The resource version of the Cluster, from which the URLs and the sleep state come.
    cluster_version: Option<String>,
    role: Option<MemberRole>,
    apps: Vec<App>,
}

/// One list of apps. It takes apps from the caller's last snapshot, and builds the next one.
pub(crate) struct Listing<'a> {
    caller: &'a Caller,
    reader: Reader,
    last: Arc<Snapshot>,
    unchanged: HashSet<String>,
    next: Mutex<Snapshot>,
}

impl AppCache {
    fn get(&self, reader: &Reader) -> Option<Arc<Snapshot>> {
        self.0.lock().iter().find(|(other, _)| other == reader).map(|(_, snapshot)| Arc::clone(snapshot))
    }

    fn insert(&self, reader: Reader, snapshot: Snapshot) {
        let mut snapshots = self.0.lock();
        snapshots.retain(|(other, _)| *other != reader);
        snapshots.push_back((reader, Arc::new(snapshot)));
        let mut bytes: usize = snapshots.iter().map(|(_, snapshot)| snapshot.bytes).sum();
        while (bytes > MAX_TOTAL_BYTES || snapshots.len() > MAX_SNAPSHOTS)
            && let Some((_, oldest)) = snapshots.pop_front()
        {
            bytes -= oldest.bytes;
        }
    }
}

impl Snapshot {
    /// Does nothing if the entry does not fit.
    fn insert(&mut self, logical_cluster: &str, entry: Arc<Entry>) {
        let own_bytes = size_of::<(String, Arc<Entry>, Entry)>() + logical_cluster.len();
        let bytes = self.bytes + own_bytes + entry.apps.iter().map(App::memory_bytes).sum::<usize>();
        if bytes <= MAX_SNAPSHOT_BYTES {
            self.bytes = bytes;
            self.entries.insert(logical_cluster.to_owned(), entry);
        }
    }
}

impl<'a> Listing<'a> {
    pub(crate) async fn start(caller: &'a Caller, clusters: &[Cluster]) -> Result<Self> {
        let reader = Reader {
            account: caller.account.did.clone(),
            user: caller.user().clone(),
            token_id: caller.token().map(|token| token.id().to_owned()),
            is_unlimited: caller.is_operator_account_sign_in(),
        };
        let last = caller.gateway.app_cache.get(&reader).unwrap_or_default();
        let mut unchanged: HashSet<String> = clusters.iter().map(|cluster| logical_name(cluster).to_owned()).collect();
        unchanged.retain(|name| last.entries.contains_key(name));
        let revision = caller.gateway.control_plane.retain_unchanged(&mut unchanged, last.revision).await?;
        let next = Mutex::new(Snapshot { revision, ..Snapshot::default() });
        Ok(Self { caller, reader, last, unchanged, next })
    }

    pub(crate) async fn apps_of(&self, cluster: &Cluster) -> Result<Vec<App>> {
        check_ready(cluster)?;
        let name = logical_name(cluster);
        let cluster_version = &cluster.metadata.resource_version;
        let role = self.caller.member.as_ref().map(|member| member.role_in(cluster));
        let is_current = |entry: &Entry| {
            self.unchanged.contains(name) && entry.cluster_version == *cluster_version && entry.role == role
        };
        let entry = match self.last.entries.get(name) {
            Some(entry) if is_current(entry) => Arc::clone(entry),
            _ => {
                let mut apps = App::list(&self.caller.client_of(cluster), cluster).await?;
                apps.shrink_to_fit();
                Arc::new(Entry { cluster_version: cluster_version.clone(), role, apps })
            }
        };
        self.next.lock().insert(name, Arc::clone(&entry));
        Ok(entry.apps.clone())
    }

    /// Replaces the caller's snapshot with the clusters that this list has returned.
    pub(crate) fn save(&self) {
        let snapshot = std::mem::take(&mut *self.next.lock());
        self.caller.gateway.app_cache.insert(self.reader.clone(), snapshot);
    }
}

fn logical_name(cluster: &Cluster) -> &str {
    cluster.status.logical_cluster.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn reader(token: usize) -> Reader {
        let did = Did::operator();
        Reader { account: did.clone(), user: did, token_id: Some(token.to_string()), is_unlimited: false }
    }

    /// Returns a snapshot to which three clusters have been offered, each with 0.4 of its size limit.
    fn large_snapshot() -> Snapshot {
        let image = "x".repeat(MAX_SNAPSHOT_BYTES * 2 / 5);
        let app = json!({
            "cluster": "a", "name": "a", "image": image, "replicas": 1, "readyReplicas": 1, "asleep": false,
        });
        let apps = vec![serde_json::from_value(app).unwrap()];
        let entry = Arc::new(Entry { cluster_version: None, role: None, apps });
        let mut snapshot = Snapshot::default();
        for cluster in ["a", "b", "c"] {
            snapshot.insert(cluster, Arc::clone(&entry));
        }
        snapshot
    }

    #[test]
    fn the_least_recently_used_snapshot_makes_room() {
        let cache = AppCache::default();
        for token in [0, 1, 0, 2] {
            cache.insert(reader(token), large_snapshot());
        }
        let clusters_of = |token| cache.get(&reader(token)).map(|snapshot| snapshot.entries.len());
        assert_eq!([0, 1, 2].map(clusters_of), [Some(2), None, Some(2)]);
        for token in 3..MAX_SNAPSHOTS + 2 {
            cache.insert(reader(token), Snapshot::default());
        }
        assert_eq!([0, 2, 3].map(clusters_of), [None, Some(2), Some(0)]);
    }
}

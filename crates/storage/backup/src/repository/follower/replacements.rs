//! Finds the clusters whose objects and volumes in a moment are from different sides of a restore.
//!
//! A restore in place writes [`KeyKind::ReplacingMarker`], replaces the objects, writes [`KeyKind::LastRestore`],
//! replaces the volumes, and deletes the marker. The restore of a deleted cluster creates its record again. In both
//! cases a moment gets the objects at once, but the volumes only when they are uploaded.
//!
//! Until then, the moments name the volumes in a delay, and a restore omits them. Their removal from the timeline would
//! have the same effect, but the chunks that the restore has not changed would then be uploaded again.

use crate::repository::timeline::Delay;
use crate::repository::timeline::change::is_deletion;
use jiff::Timestamp;
use std::collections::BTreeMap;
use store::keys::KeyKind;
use store::{Entry, Revision};
use stored_files::Kind;

/// A restore of which the timeline does not have the volumes yet.
struct Pending {
    /// The start of the last round before it.
    since: Timestamp,
    /// A time at which the host had the new volumes. It is `None` while the restore runs.
    ended_at: Option<Timestamp>,
}

pub(super) struct Replacements {
    /// The revisions that identify the content of each cluster, by the key that has them.
    revisions: BTreeMap<String, Revision>,
    /// By logical cluster.
    pending: BTreeMap<String, Pending>,
    last_round_at: Timestamp,
}

impl Replacements {
    pub(super) fn new(last_round_at: Timestamp) -> Self {
        Self { revisions: BTreeMap::new(), pending: BTreeMap::new(), last_round_at }
    }

    /// Continues from the moment with these `delays`, whose entries were all observed.
    pub(super) fn resume(&mut self, delays: &[Delay]) {
        self.pending.retain(|_, pending| pending.ended_at.is_none());
        for delay in delays {
            if let Some(cluster) = delay.replaced_cluster() {
                self.pending.insert(cluster.to_owned(), Pending { since: delay.since, ended_at: None });
            }
        }
    }

    /// Precedes the entries of the whole store, which show again which restores are running.
    pub(super) fn end_all(&mut self, now: Timestamp) {
        for pending in self.pending.values_mut() {
            pending.ended_at = Some(now);
        }
    }

    /// Notes an entry that was read from the store before `now`.
    pub(super) fn observe(&mut self, entry: &Entry, now: Timestamp) {
        let Ok(key) = str::from_utf8(&entry.key) else { return };
        if let Some(cluster) = KeyKind::ReplacingMarker.cluster_of(&entry.key) {
            self.add(cluster, now).ended_at = is_deletion(entry).then_some(now);
        } else if let Some(cluster) = KeyKind::LogicalCluster.cluster_of(&entry.key) {
            self.observe_revision(key, cluster, entry.created, now);
        } else if let Some(cluster) = KeyKind::LastRestore.cluster_of(&entry.key) {
            self.observe_revision(key, cluster, entry.modified, now);
        }
    }

    /// This also finds a restore that has begun and ended while the changes of the store were lost.
    fn observe_revision(&mut self, key: &str, cluster: &str, revision: Revision, now: Timestamp) {
        let is_deleted = revision == Revision(0);
        if is_deleted {
            self.revisions.remove(key);
        } else if self.revisions.insert(key.to_owned(), revision) != Some(revision)
            && let Some(ended_at) = &mut self.add(cluster, now).ended_at
        {
            *ended_at = now;
        }
    }

    fn add(&mut self, cluster: &str, now: Timestamp) -> &mut Pending {
        let since = self.last_round_at;
        self.pending.entry(cluster.to_owned()).or_insert(Pending { since, ended_at: Some(now) })
    }

    /// The clusters whose volumes the round must check.
    pub(super) fn clusters(&self) -> impl Iterator<Item = &String> {
        self.pending.keys()
    }

    /// Returns a delay for each cluster whose volumes do not belong to its objects. `file_delays` and `restores` describe
    /// the files of the round's moment.
    pub(super) fn end_round(
        &mut self,
        started_at: Timestamp,
        file_delays: &[Delay],
        restores: &[(String, Revision)],
    ) -> Vec<Delay> {
        self.pending.retain(|cluster, pending| {
            let Some(ended_at) = pending.ended_at else { return true };
            let directory = Kind::Volumes.relative_path(cluster);
            let mut own_delays = file_delays.iter().filter(|delay| delay.path.starts_with(&directory));
            own_delays.any(|delay| delay.since < ended_at && !delay.is_missing_on_host())
        });
        let mut delays = Vec::new();
        for (cluster, pending) in &self.pending {
            delays.push(Delay::of_replaced_volumes(cluster, pending.since));
        }
        // The volumes are read after the store, so they can also be the newer part.
        for (cluster, revision) in restores {
            let is_newer = self.revisions.get(&KeyKind::LastRestore.key(cluster)).is_none_or(|known| known < revision);
            if is_newer && !self.pending.contains_key(cluster) {
                delays.push(Delay::of_replaced_volumes(cluster, self.last_round_at));
            }
        }
        self.last_round_at = started_at;
        delays
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::timeline::change::deletion;
    use bytes::Bytes;

    fn time(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn entry(key: &'static str, revision: u64) -> Entry {
        Entry { key: key.into(), value: Bytes::new(), created: Revision(revision), modified: Revision(revision) }
    }

    fn volumes_as_of(second: i64) -> [Delay; 1] {
        [Delay { path: Kind::Volumes.relative_path("a"), since: time(second), reason: None }]
    }

    /// Continues from a moment of second 0 with the cluster `a`.
    fn resumed(delays: &[Delay]) -> Replacements {
        let mut replacements = Replacements::new(time(0));
        replacements.observe(&entry("lc/a", 1), time(1));
        replacements.resume(delays);
        replacements.end_all(time(1));
        replacements
    }

    fn replaced() -> [Delay; 1] {
        [Delay::of_replaced_volumes("a", time(0))]
    }

    #[test]
    fn volumes_count_as_replaced_until_they_are_read_after_the_restore() {
        let mut replacements = resumed(&[]);
        replacements.observe(&entry("replacing/a", 2), time(5));
        replacements.observe(&entry("tenancy/lc/a/restored", 3), time(5));
        assert_eq!(replacements.end_round(time(5), &[], &[]), replaced());
        replacements.observe(&deletion("replacing/a".into()), time(10));
        assert_eq!(replacements.end_round(time(10), &volumes_as_of(9), &[]), replaced());
        assert!(replacements.end_round(time(15), &volumes_as_of(10), &[]).is_empty());
        assert!(replacements.end_round(time(20), &volumes_as_of(10), &[("a".to_owned(), Revision(3))]).is_empty());
    }

    #[test]
    fn a_restart_misses_no_restore() {
        for (key, revision, is_replaced) in [("lc/a", 1, false), ("lc/a", 7, true), ("tenancy/lc/a/restored", 7, true)]
        {
            let mut replacements = resumed(&[]);
            replacements.observe(&entry(key, revision), time(5));
            assert_eq!(replacements.end_round(time(5), &volumes_as_of(0), &[]) == replaced(), is_replaced, "{key}");
        }
        let mut replacements = resumed(&replaced());
        assert_eq!(replacements.end_round(time(5), &volumes_as_of(0), &[]), replaced());
        assert!(replacements.end_round(time(10), &[], &[]).is_empty());
    }

    #[test]
    fn volumes_from_after_a_restore_do_not_go_with_objects_from_before_it() {
        assert_eq!(resumed(&[]).end_round(time(5), &[], &[("a".to_owned(), Revision(3))]), replaced());
    }
}

//! Decides which backups of a server expire.
//!
//! The rules of [`Retention`] count backups by their time. Whatever they select, the last complete backup that an
//! [inspection](super::inspection) finds restorable stays.

use super::Session;
use super::inspection::Inspection;
use super::manifest::BackupInfo;
use crate::Result;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::time::Duration;
use stored_files::{ClustersDirectory, Kind};

const DAY_SECONDS: i64 = 86_400;

/// The backups to keep. A backup stays if any rule keeps it. An incomplete one displaces no complete one, and the
/// newest one with all volumes of each cluster stays. Days, weeks and months are in UTC, and count only if they have a
/// backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The number of newest backups. 0 has the effect of 1.
    pub last: u32,
    /// The number of days whose newest backup stays.
    pub daily: u32,
    /// The number of weeks, from Monday to Sunday, whose newest backup stays.
    pub weekly: u32,
    /// The number of months whose newest backup stays.
    pub monthly: u32,
    /// How long the objects of an expired backup remain, so that a running restore can finish.
    pub grace_period: Duration,
    /// Turns the continuous backup on. Each moment can be restored for this long.
    pub window: Option<Duration>,
    /// How long a [temporary](BackupInfo::is_temporary) backup stays, and a moment if there is no [`Self::window`].
    pub temporary_lifetime: Duration,
    /// The size that the files of one account may add to the continuous backup in a day. Further changes are delayed.
    pub account_daily_bytes: Option<NonZeroU64>,
}

impl Default for Retention {
    fn default() -> Self {
        Self {
            last: 3,
            daily: 7,
            weekly: 4,
            monthly: 0,
            grace_period: Duration::from_secs(DAY_SECONDS as u64),
            window: None,
            temporary_lifetime: Duration::from_secs(DAY_SECONDS as u64),
            account_daily_bytes: None,
        }
    }
}

/// The properties of a backup on which its retention depends.
pub(super) struct Candidate {
    pub(super) time: Timestamp,
    /// Whether it can be read, has no known damage, and was not taken [without its disk](lacks_disk).
    pub(super) is_intact: bool,
    pub(super) has_omissions: bool,
}

impl Retention {
    /// Whether [`Self::temporary_lifetime`] has passed since `time`.
    pub(super) fn has_outlived(&self, time: Timestamp, now: Timestamp) -> bool {
        now.checked_sub(self.temporary_lifetime).is_ok_and(|limit| time < limit)
    }

    /// Returns the indices of the backups that expire. `backups` are ordered oldest first.
    pub(super) fn expired(&self, backups: &[Candidate], now: Timestamp) -> Vec<usize> {
        // A backup from the future, after the clock was set back, stays and displaces no other.
        let past: Vec<usize> = (0..backups.len()).rev().filter(|index| backups[*index].time <= now).collect();
        let intact: Vec<usize> = past.iter().copied().filter(|index| backups[*index].is_intact).collect();
        let complete: Vec<usize> = intact.iter().copied().filter(|index| !backups[*index].has_omissions).collect();
        // A damaged or incomplete backup stays as long as a better one would, but displaces none.
        let kept: BTreeSet<usize> =
            [&past, &intact, &complete].into_iter().flat_map(|indices| self.select(backups, indices)).collect();
        past.into_iter().rev().filter(|index| !kept.contains(index)).collect()
    }

    /// Applies the rules to the backups with these indices.
    fn select(&self, backups: &[Candidate], newest_first: &[usize]) -> BTreeSet<usize> {
        let mut kept: BTreeSet<usize> = newest_first.iter().copied().take(self.last.max(1) as usize).collect();
        for (count, period) in [(self.daily, day as fn(Timestamp) -> i64), (self.weekly, week), (self.monthly, month)] {
            let mut newest_of_periods = newest_first.to_vec();
            newest_of_periods.dedup_by_key(|index| period(backups[*index].time));
            kept.extend(newest_of_periods.into_iter().take(count as usize));
        }
        kept
    }
}

/// Returns the IDs of the backups that must not expire, because no later one that can be restored has their files.
/// `backups` are ordered oldest first. This function blocks.
pub(super) fn last_good_backups(
    session: &Session,
    backups: Vec<BackupInfo>,
    now: Timestamp,
) -> Result<BTreeSet<String>> {
    let restorable = without_damaged(session, backups, now)?;
    Ok(last_copies(&restorable, now).into_iter().map(str::to_owned).collect())
}

/// Like [`newest_complete`], among the `backups` that can be restored. This function blocks.
pub(super) fn newest_restorable(
    session: &Session,
    backups: Vec<BackupInfo>,
    now: Timestamp,
) -> Result<Option<BackupInfo>> {
    Ok(newest_complete(&without_damaged(session, backups, now)?, now).cloned())
}

/// Removes damaged backups until the [`last_copies`] of the rest are intact. The others are not inspected.
fn without_damaged(session: &Session, mut backups: Vec<BackupInfo>, now: Timestamp) -> Result<Vec<BackupInfo>> {
    let listed = session.backups()?;
    let mut inspection = Inspection::new(session)?;
    loop {
        let needed = last_copies(&backups, now);
        for backup in listed.iter().filter(|backup| needed.contains(backup.id.as_str())) {
            inspection.backup(backup)?;
        }
        let count = backups.len();
        backups.retain(|info| {
            let is_listed = listed.iter().any(|backup| backup.id == info.id);
            is_listed && !inspection.damage().contains_key(&info.id)
        });
        if backups.len() == count {
            return Ok(backups);
        }
    }
}

/// Returns the IDs of the newest backup, the newest complete one and the [`last_whole_copies`]. A temporary backup counts
/// only if it is the only complete one.
fn last_copies(backups: &[BackupInfo], now: Timestamp) -> BTreeSet<&str> {
    let scheduled: Vec<&BackupInfo> = backups.iter().filter(|info| !info.is_temporary).collect();
    let mut kept = last_whole_copies(&scheduled, now);
    let mut past = scheduled.iter().copied().filter(|info| info.created_at <= now);
    let newest = past.clone().next_back();
    let complete = past.rfind(|info| info.omissions.is_empty()).or_else(|| newest_complete(backups, now));
    kept.extend(newest.into_iter().chain(complete).map(|info| info.id.as_str()));
    kept
}

/// Returns the ID of the last backup with all volumes of each cluster of which the newest backup lacks one, and the same
/// for the registries of accounts. `intact` is ordered oldest first.
///
/// While one cluster makes every backup incomplete, the newest complete backup does not protect the others.
pub(super) fn last_whole_copies<'a>(intact: &[&'a BackupInfo], now: Timestamp) -> BTreeSet<&'a str> {
    let mut newest_first = intact.iter().rev().filter(|info| info.created_at <= now);
    let Some(newest) = newest_first.next() else { return BTreeSet::new() };
    let mut kept = BTreeSet::new();
    for account in incomplete_clusters(newest, Kind::Registry) {
        let whole = newest_first.clone().find(|info| !incomplete_clusters(info, Kind::Registry).contains(account));
        kept.extend(whole.map(|info| info.id.as_str()));
    }
    let mut wanted = incomplete_clusters(newest, Kind::Volumes);
    for info in newest_first {
        let incomplete = incomplete_clusters(info, Kind::Volumes);
        for cluster in info.clusters.iter().map(|cluster| cluster.logical_cluster.as_str()) {
            if !incomplete.contains(cluster) && wanted.remove(cluster) {
                kept.insert(info.id.as_str());
            }
        }
    }
    kept
}

/// Returns the logical clusters of which a backup lacks a file of this kind. An account is a logical cluster too.
fn incomplete_clusters(info: &BackupInfo, kind: Kind) -> BTreeSet<&str> {
    let paths = info.omissions.iter().filter_map(|omission| Kind::parse(&omission.path));
    paths.filter(|(omitted, ..)| *omitted == kind).map(|(_, cluster, _)| cluster).collect()
}

/// Whether the directory `clusters` was not mounted during a backup.
pub(super) fn lacks_disk(info: &BackupInfo) -> bool {
    info.omissions.iter().any(|omission| omission.path == ClustersDirectory::NAME)
}

/// Returns the newest backup without omissions, apart from those that are dated in the future. `backups` are ordered
/// oldest first.
pub(super) fn newest_complete(backups: &[BackupInfo], now: Timestamp) -> Option<&BackupInfo> {
    let mut complete = backups.iter().filter(|info| info.omissions.is_empty());
    complete.clone().rfind(|info| info.created_at <= now).or_else(|| complete.next_back())
}

fn day(time: Timestamp) -> i64 {
    time.as_second().div_euclid(DAY_SECONDS)
}

fn week(time: Timestamp) -> i64 {
    // Day 0 was a Thursday.
    (day(time) + 3).div_euclid(7)
}

fn month(time: Timestamp) -> i64 {
    let date = jiff::tz::Offset::UTC.to_datetime(time);
    i64::from(date.year()) * 12 + i64::from(date.month())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repository::ClusterInfo;
    use crate::server::{Omission, Summary};

    const LAST_ONLY: Retention = Retention {
        last: 0,
        daily: 0,
        weekly: 0,
        monthly: 0,
        grace_period: Duration::ZERO,
        window: None,
        temporary_lifetime: Duration::ZERO,
        account_daily_bytes: None,
    };

    fn backup(time: &str) -> Candidate {
        Candidate { time: format!("{time}:00Z").parse().unwrap(), is_intact: true, has_omissions: false }
    }

    /// A backup whose ID is the second in which it started.
    fn info(second: i64, clusters: &[&str], omitted: &[&str]) -> BackupInfo {
        let cluster = |name: &&str| ClusterInfo {
            workspace: "root".to_owned(),
            name: (*name).to_owned(),
            logical_cluster: (*name).to_owned(),
        };
        let omission = |path: &&str| Omission::new(format!("clusters/{path}"), String::new());
        BackupInfo {
            id: second.to_string(),
            created_at: Timestamp::from_second(second).unwrap(),
            key_id: String::new(),
            summary: Summary::default(),
            file_bytes: 0,
            omissions: omitted.iter().map(omission).collect(),
            clusters: clusters.iter().map(cluster).collect(),
            space: None,
            is_temporary: false,
            replaced_cluster: None,
            moment: None,
        }
    }

    #[test]
    fn a_cluster_keeps_its_last_whole_copy_while_another_makes_every_backup_incomplete() {
        let backups = [
            info(1, &["x"], &[]),
            info(2, &["x", "a", "b"], &["x/volumes"]),
            info(3, &["x", "a", "b"], &["x/volumes", "a/logs/pod"]),
            info(4, &["x", "a", "b"], &["x/volumes", "a/volumes/v.img"]),
            info(5, &["x", "a", "b", "new"], &["x/volumes", "a/volumes/v.img", "b/logs/pod", "new/volumes"]),
            info(99, &["x", "a", "b"], &[]),
        ];
        let kept = last_whole_copies(&backups.each_ref(), Timestamp::from_second(6).unwrap());
        assert_eq!(Vec::from_iter(kept), ["1", "3"]);
    }

    #[test]
    fn the_last_complete_backup_stays_at_any_time_and_also_if_it_is_temporary() {
        let temporary = |second| BackupInfo { is_temporary: true, ..info(second, &[], &[]) };
        let backups = [info(1, &[], &[]), info(2, &[], &[]), temporary(3), info(4, &[], &["a/logs/pod"])];
        let time = |second| Timestamp::from_second(second).unwrap();
        assert_eq!(Vec::from_iter(last_copies(&backups, time(i64::from(i32::MAX)))), ["2", "4"]);
        assert_eq!(Vec::from_iter(last_copies(&backups, time(1))), ["1"]);
        assert_eq!(Vec::from_iter(last_copies(&backups[2..], time(9))), ["3", "4"]);
    }

    #[test]
    fn an_account_keeps_the_last_whole_copy_of_its_registry() {
        let omissions = [&["x/volumes"][..], &["x/volumes"], &["x/volumes", "a/registry/blobs/1"], &["a/registry"]];
        let backups = [0, 1, 2, 3].map(|index| info(index as i64, &[], omissions[index]));
        let kept = last_whole_copies(&backups.each_ref(), Timestamp::from_second(6).unwrap());
        assert_eq!(Vec::from_iter(kept), ["1"]);
    }

    #[test]
    fn a_backup_from_the_future_is_the_newest_complete_one_only_if_there_is_no_other() {
        let backups = [info(1, &[], &[]), info(2, &[], &["a/volumes"]), info(99, &[], &[])];
        let now = Timestamp::from_second(3).unwrap();
        assert_eq!(newest_complete(&backups, now).unwrap().id, "1");
        assert_eq!(newest_complete(&backups[1..], now).unwrap().id, "99");
    }

    #[test]
    fn pruning_after_each_backup_leaves_the_newest_of_each_period() {
        let (retention, mut backups) = (Retention { monthly: 3, ..Retention::default() }, Vec::new());
        let first = backup("2026-01-01T03:00").time;
        for number in 0..180 {
            let time = first + jiff::SignedDuration::from_hours(12 * number);
            backups.push(Candidate { time, is_intact: true, has_omissions: false });
            for index in retention.expired(&backups, time).into_iter().rev() {
                backups.remove(index);
            }
        }
        let kept: Vec<_> = backups.iter().map(|backup| backup.time.strftime("%m-%d %H").to_string()).collect();
        let expected = [
            "01-31 15", "02-28 15", "03-15 15", "03-22 15", "03-25 15", "03-26 15", "03-27 15", "03-28 15", "03-29 15",
            "03-30 15", "03-31 03", "03-31 15",
        ];
        assert_eq!(kept, expected);
    }

    #[test]
    fn a_clock_that_is_far_ahead_expires_no_more_than_the_next_day_would() {
        let first = backup("2026-01-01T03:00").time;
        let day = |number: i64| first + jiff::SignedDuration::from_hours(24 * number);
        let expired_at = |now| {
            let times = (0..30).map(day).chain([now]);
            let backups: Vec<_> = times.map(|time| Candidate { time, is_intact: true, has_omissions: false }).collect();
            Retention::default().expired(&backups, now)
        };
        let after_jump = expired_at(day(36_500));
        assert!(after_jump.len() <= expired_at(day(30)).len() + 1, "{after_jump:?}");
        assert!((24..=30).all(|index| !after_jump.contains(&index)), "{after_jump:?}");
    }

    #[test]
    fn incomplete_backups_expire_only_each_other() {
        let first = backup("2026-01-01T03:00").time;
        let backups: Vec<Candidate> = (0..60)
            .map(|day| Candidate {
                time: first + jiff::SignedDuration::from_hours(24 * day),
                is_intact: true,
                has_omissions: day >= 7,
            })
            .collect();
        let expired = Retention::default().expired(&backups, backups[59].time);
        assert_eq!(expired[0], 7);
        assert!(backups.len() - expired.len() <= 7 + 7 + 4, "{expired:?}");
    }

    #[test]
    fn damaged_incomplete_and_future_backups_do_not_displace_the_newest_complete_one() {
        let backups = [
            backup("2026-01-01T00:00"),
            backup("2026-01-02T00:00"),
            Candidate { has_omissions: true, ..backup("2026-01-03T00:00") },
            Candidate { has_omissions: true, ..backup("2026-01-04T00:00") },
            Candidate { is_intact: false, ..backup("2026-01-05T00:00") },
            Candidate { is_intact: false, ..backup("2026-01-06T00:00") },
            backup("2036-01-01T00:00"),
        ];
        assert_eq!(LAST_ONLY.expired(&backups, backup("2026-01-07T00:00").time), [0, 2, 4]);
    }
}

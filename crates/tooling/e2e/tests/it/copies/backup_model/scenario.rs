//! Derives the settings and the steps of a sequence from its seed.

use super::bucket::Fault;
use super::state::FIRST_ROW_OFFSET;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::time::Duration;
use test_support::rounds;

/// In seconds. Certificates tolerate the difference, and the continuous backup notices it.
const CLOCK_OFFSETS: [i64; 3] = [-30, 0, 30];
/// Moments expire during a sequence with the short window.
const WINDOWS: [Option<&str>; 4] = [None, Some("15s"), Some("24h"), Some("24h")];
const BACKUP_DIRECTORIES: [&str; 3] = ["backups", "catalogs", "packs"];
const TIMELINE_DIRECTORIES: [&str; 2] = ["moments", "changes"];

#[derive(Debug)]
pub(super) struct Scenario {
    /// The window of the continuous backup, if there is one.
    pub(super) window: Option<&'static str>,
    pub(super) steps: Vec<Step>,
}

/// An action, then a write unless the action has deleted the cluster, and then the checks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// Whether the bucket and the volume are repaired before the action.
    pub(super) ends_faults: bool,
    pub(super) action: Action,
    pub(super) writes_volume: bool,
    /// Whether a round of the continuous backup passes before the checks.
    pub(super) pauses: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Takes a full backup, which expires the older ones. Pruning also deletes their objects.
    BackUp {
        prunes: bool,
    },
    RotateKey,
    DeleteCluster,
    RestoreCluster(Source),
    Drill,
    Move(NewHost),
    /// Starts the last replaced host. If there is none, the server moves first.
    ReturnReplacedHost(NewHost),
    /// Kills the server this long after a request for a backup, and starts it again.
    Kill(Duration),
    /// Restarts the server with a clock that has this offset, in seconds.
    SetClock(i64),
    /// Cuts the volume's file to this length.
    TruncateVolume(u64),
    /// Deletes an object of the bucket. The newest one in the directory has the rank 0.
    LoseObject {
        directory: &'static str,
        rank: usize,
    },
    BreakBucket(Fault),
}

/// The source of a restore in place.
#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    Newest,
    LastGoodBackup,
    OneSecondAgo,
}

/// The move of the server to another host.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewHost {
    /// Whether the old host is lost, instead of being stopped.
    pub(super) follows_kill: bool,
    pub(super) clock_offset: i64,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let window = choose(&mut random, &WINDOWS);
        let mut steps = Vec::<Step>::new();
        for _ in 0..rounds(2, 5) {
            let action = match steps.last() {
                Some(Step { action: Action::DeleteCluster, .. }) if random.random_ratio(3, 4) => {
                    restore_cluster(&mut random, window.is_some())
                }
                _ => any_action(&mut random, window.is_some()),
            };
            steps.push(Step {
                ends_faults: random.random_ratio(1, 3),
                action,
                writes_volume: random.random_ratio(3, 4),
                pauses: random.random_ratio(1, 2),
            });
        }
        // Even a run of two sequences then has a failing `doctor`.
        if seed.is_multiple_of(2) {
            let index = random.random_range(0..steps.len());
            steps[index].action = truncate_volume(&mut random);
        }
        Self { window, steps }
    }
}

fn choose<T: Copy>(random: &mut StdRng, values: &[T]) -> T {
    *values.choose(random).unwrap()
}

fn any_action(random: &mut StdRng, is_continuous: bool) -> Action {
    match random.random_range(0..20) {
        0..=3 => Action::BackUp { prunes: random.random_ratio(1, 2) },
        4 => Action::RotateKey,
        5 => Action::DeleteCluster,
        6 | 7 => restore_cluster(random, is_continuous),
        8 => Action::Drill,
        9 => Action::Move(new_host(random)),
        10 | 11 => Action::ReturnReplacedHost(new_host(random)),
        12 => Action::Kill(Duration::from_millis(random.random_range(0..800))),
        13 => Action::SetClock(choose(random, &[CLOCK_OFFSETS[0], CLOCK_OFFSETS[2]])),
        14 => truncate_volume(random),
        15 | 16 => {
            let mut directories = BACKUP_DIRECTORIES.to_vec();
            if is_continuous {
                directories.extend(TIMELINE_DIRECTORIES);
            }
            Action::LoseObject { directory: choose(random, &directories), rank: random.random_range(0..3) }
        }
        _ => Action::BreakBucket(choose(random, &[Fault::Full, Fault::Slow, Fault::Refusing])),
    }
}

fn restore_cluster(random: &mut StdRng, is_continuous: bool) -> Action {
    let mut sources = vec![Source::Newest, Source::LastGoodBackup];
    if is_continuous {
        sources.push(Source::OneSecondAgo);
    }
    Action::RestoreCluster(choose(random, &sources))
}

fn truncate_volume(random: &mut StdRng) -> Action {
    Action::TruncateVolume(choose(random, &[0, FIRST_ROW_OFFSET]))
}

fn new_host(random: &mut StdRng) -> NewHost {
    NewHost { follows_kill: random.random_ratio(2, 3), clock_offset: choose(random, &CLOCK_OFFSETS) }
}

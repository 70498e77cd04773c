//! Tests of the controllers' work queue: deduplication, backoff, overflow, and the limit on how many keys of one tenant
//! cluster are processed at a time.

use super::*;
use futures_util::FutureExt as _;
use proptest::prelude::*;
use std::sync::LazyLock;

/// Test keys are numbers: 0 to 999 belong to cluster 0, 1000 to 1999 to cluster 1, and so on.
impl Key for u32 {
    fn cluster(&self) -> &Arc<str> {
        static CLUSTERS: LazyLock<Vec<Arc<str>>> = LazyLock::new(|| (0..10).map(|n| n.to_string().into()).collect());
        &CLUSTERS[*self as usize / 1000]
    }
}

const OPTIONS: QueueOptions = QueueOptions {
    max_keys: 3,
    per_cluster: 2,
    backoff: BackoffOptions { initial: Duration::from_secs(1), max: Duration::from_secs(60), factor: 2.0, jitter: 0.0 },
};

async fn next_within(queue: &Queue<u32>, max_wait: Duration) -> Option<u32> {
    tokio::time::timeout(max_wait, queue.next()).await.ok().flatten()
}

#[tokio::test(start_paused = true)]
async fn keys_are_deduplicated_and_processed_exclusively() {
    let queue = Queue::new(OPTIONS);
    assert!(queue.add(1) && queue.add(1) && queue.add(2));
    assert_eq!(queue.next().await, Some(1));
    queue.add(1);
    assert_eq!(queue.next().await, Some(2));
    assert_eq!(next_within(&queue, Duration::from_secs(3600)).await, None, "1 is in flight");
    queue.done(1, Outcome::Done);
    assert_eq!(next_within(&queue, Duration::ZERO).await, Some(1), "it was added meanwhile");
    queue.done(1, Outcome::Done);
    queue.done(2, Outcome::Done);
    assert!(queue.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_reset_resumes_the_suspended_and_failed_keys_of_one_cluster() {
    let queue = Queue::new(QueueOptions { max_keys: 100, ..OPTIONS });
    for key in [1, 1000] {
        queue.add(key);
        queue.suspend(queue.next().await.unwrap());
    }
    queue.inspect(&mut |key, _| panic!("the suspended key {key} would prevent hibernation"));
    queue.add(2);
    for _ in 0..5 {
        queue.done(queue.next().await.unwrap(), Outcome::Failed);
    }
    assert_eq!(next_within(&queue, Duration::from_secs(10)).await, None);

    queue.reset_backoffs("0");
    let mut resumed = [next_within(&queue, Duration::ZERO).await, next_within(&queue, Duration::ZERO).await];
    resumed.sort_unstable();
    assert_eq!(resumed, [Some(1), Some(2)]);
    queue.done(1, Outcome::Done);
    queue.done(2, Outcome::Failed);
    assert_eq!(next_within(&queue, Duration::from_millis(1100)).await, Some(2), "the backoff starts again");
    assert_eq!(next_within(&queue, Duration::from_secs(3600)).await, None, "the other cluster stays suspended");
}

#[tokio::test(start_paused = true)]
async fn success_resets_backoff() {
    let queue = Queue::new(OPTIONS);
    let start = Instant::now();
    queue.add(1);
    let mut waited = Vec::new();
    for _ in 0..4 {
        assert_eq!(queue.next().await, Some(1));
        waited.push(start.elapsed().as_secs());
        queue.done(1, Outcome::Failed);
    }
    assert_eq!(waited, [0, 1, 3, 7]);
    assert_eq!(queue.next().await, Some(1));
    queue.done(1, Outcome::After(Duration::from_secs(5)));
    let before = Instant::now();
    assert_eq!(queue.next().await, Some(1));
    assert_eq!(before.elapsed().as_secs(), 5);
    queue.done(1, Outcome::Failed);
    let before = Instant::now();
    assert_eq!(queue.next().await, Some(1));
    assert_eq!(before.elapsed().as_secs(), 1, "the backoff was reset");
}

#[tokio::test(start_paused = true)]
async fn retries_before_the_backoff_do_not_lengthen_it() {
    let queue = Queue::new(OPTIONS);
    for _ in 0..10 {
        queue.add(1);
        assert_eq!(next_within(&queue, Duration::ZERO).await, Some(1));
        queue.done(1, Outcome::Failed);
    }
    let start = Instant::now();
    assert_eq!(queue.next().await, Some(1));
    assert_eq!(start.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn add_makes_a_delayed_key_ready() {
    let queue = Queue::new(OPTIONS);
    queue.add_after(1, Duration::from_secs(100));
    assert_eq!(next_within(&queue, Duration::from_secs(50)).await, None);
    queue.add(1);
    assert_eq!(next_within(&queue, Duration::ZERO).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn overflow_is_reported() {
    let queue = Queue::new(OPTIONS);
    assert!((0..3).all(|key| queue.add(key)));
    assert!(!queue.add(3) && !queue.add_after(4, Duration::ZERO));
    assert!(queue.add(2), "already queued");
    assert!(!queue.take_overflowed_accounts().is_empty());
    assert!(queue.take_overflowed_accounts().is_empty());
}

#[tokio::test(start_paused = true)]
async fn delayed_keys_and_close_wake_workers() {
    let queue = Queue::new(OPTIONS);
    let workers: Vec<_> = (0..3)
        .map(|_| {
            let queue = queue.clone();
            tokio::spawn(async move { queue.next().await })
        })
        .collect();
    tokio::task::yield_now().await;
    queue.add_after(1, Duration::from_secs(1));
    queue.add_after(2, Duration::from_secs(2));
    tokio::time::sleep(Duration::from_secs(3)).await;
    queue.close();
    let mut received = Vec::new();
    for worker in workers {
        received.extend(worker.await.unwrap());
    }
    received.sort_unstable();
    assert_eq!(received, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn drained_queue_releases_memory() {
    const KEYS: u32 = 5000;
    let queue = Queue::new(QueueOptions { max_keys: KEYS as usize, ..OPTIONS });
    let capacity = || {
        let inner = queue.lock();
        (inner.entries.capacity(), inner.ready.member_count_and_capacity().1)
    };
    assert!((0..KEYS).all(|key| queue.add(key)));
    let peak = capacity();
    for _ in 0..KEYS {
        let key = queue.next().await.unwrap();
        // Every tenth key fails once.
        queue.done(key, if key % 10 == 0 { Outcome::Failed } else { Outcome::Done });
    }
    for _ in 0..KEYS / 10 {
        let key = queue.next().await.unwrap();
        queue.done(key, Outcome::Done);
    }
    assert!(queue.is_empty() && queue.lock().delayed.is_empty());
    assert!(peak.0 >= KEYS as usize && peak.1 >= KEYS as usize);
    assert_eq!(queue.lock().ready.member_count_and_capacity().0, 0, "no per-cluster state remains");
    assert!(capacity().0 < 100 && capacity().1 < 100, "{:?} of {peak:?}", capacity());
}

#[tokio::test(start_paused = true)]
async fn concurrency_is_limited_per_cluster() {
    let queue = Queue::new(QueueOptions { max_keys: 100, ..OPTIONS });
    assert!((0..9).chain([1000, 1001, 2000]).all(|key| queue.add(key)));
    let mut received = Vec::new();
    while let Some(key) = next_within(&queue, Duration::ZERO).await {
        received.push(key);
    }
    assert_eq!(received, [0, 1000, 2000, 1, 1001], "two of a cluster at a time");
    queue.done(1, Outcome::Failed);
    queue.add(3000);
    assert_eq!((queue.next().await, queue.next().await), (Some(2), Some(3000)), "the next comes when one is done");
    assert_eq!(next_within(&queue, Duration::from_secs(3600)).await, None, "two are still in flight");
    queue.done(0, Outcome::Done);
    assert_eq!(queue.next().await, Some(3), "a failed key goes to the back");
}

fn key_of(account: u32, cluster: u32, name: u32) -> crate::ObjectKey {
    crate::ObjectKey::new(format!("c{cluster}-{account:016x}"), "n", name.to_string())
}

#[tokio::test]
async fn an_account_with_many_clusters_gets_one_turn_and_limited_concurrency() {
    let queue = Queue::new(QueueOptions { max_keys: 10_000, ..OPTIONS });
    assert!((0..500).all(|name| queue.add(key_of(1, name % 100, name))));
    queue.add(key_of(2, 0, 0));
    let started: Vec<_> = std::iter::from_fn(|| queue.next().now_or_never().flatten()).collect();
    assert_eq!(started[1], key_of(2, 0, 0));
    assert_eq!(started.len(), 1 + OPTIONS.per_cluster * ready::CLUSTERS_PER_ACCOUNT);
    queue.done(started[0].clone(), Outcome::Done);
    assert_eq!(queue.next().now_or_never().flatten(), Some(key_of(1, 16, 16)));
}

#[test]
fn an_account_leaves_room_for_others() {
    let queue = Queue::new(QueueOptions { max_keys: 1000, ..OPTIONS });
    let admitted = |account| (0..1000).filter(|name| queue.add(key_of(account, name % 100, *name))).count();
    assert_eq!([1, 2, 3].map(admitted), [200, 160, 128]);
    assert_eq!(queue.take_overflowed_accounts().len(), 3);
    assert!(queue.add(key_of(4, 0, 0)) && queue.take_overflowed_accounts().is_empty());
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Add(u32),
    Next,
    /// An index into the in-flight keys.
    Done(usize),
}

proptest! {
    /// Compares the queue with a model: no key is lost, each cluster is FIFO, and a key is returned as soon as its
    /// cluster is below the limit.
    #[test]
    fn no_key_is_lost(steps in proptest::collection::vec(prop_oneof![
        (0..3_u32, 0..5_u32).prop_map(|(cluster, key)| Step::Add(1000 * cluster + key)),
        Just(Step::Next),
        (0..6_usize).prop_map(Step::Done),
    ], 1..200)) {
        let queue = Queue::new(QueueOptions { max_keys: 100, ..OPTIONS });
        // The model: queued keys in order, and in-flight keys with their dirty flag.
        let (mut waiting, mut in_flight) = (Vec::<u32>::new(), Vec::<(u32, bool)>::new());
        let drain_steps = (0..100).flat_map(|_| [Step::Next, Step::Done(0)]);
        for step in steps.into_iter().chain(drain_steps) {
            match step {
                Step::Add(key) => {
                    queue.add(key);
                    match in_flight.iter_mut().find(|(other, _)| *other == key) {
                        Some((_, dirty)) => *dirty = true,
                        None if !waiting.contains(&key) => waiting.push(key),
                        None => {}
                    }
                }
                Step::Next => {
                    let in_flight_count = |key: u32| in_flight.iter().filter(|(other, _)| other.cluster() == key.cluster()).count();
                    let next = queue.next().now_or_never().flatten();
                    let expected_index = next.map_or_else(
                        || waiting.iter().position(|key| in_flight_count(*key) < OPTIONS.per_cluster),
                        |next| waiting.iter().position(|key| key.cluster() == next.cluster()),
                    );
                    prop_assert_eq!(next, expected_index.map(|expected_index| waiting.remove(expected_index)));
                    if let Some(next) = next {
                        prop_assert!(in_flight_count(next) < OPTIONS.per_cluster);
                        in_flight.push((next, false));
                    }
                }
                Step::Done(index) if index < in_flight.len() => {
                    let (key, dirty) = in_flight.remove(index);
                    queue.done(key, Outcome::Done);
                    waiting.extend(dirty.then_some(key));
                }
                Step::Done(_) => {}
            }
            prop_assert_eq!(queue.len(), waiting.len() + in_flight.len());
        }
        prop_assert!(queue.is_empty());
        prop_assert_eq!(queue.lock().ready.member_count_and_capacity().0, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_delayed_additions_causes_one_reconcile() {
    const SECOND: Duration = Duration::from_secs(1);
    let queue = Queue::new(OPTIONS);
    let started = Instant::now();
    let second_of_next = async || next_within(&queue, 1000 * SECOND).await.map(|_| started.elapsed().as_secs());
    for _ in 0..5 {
        assert!(queue.add_within(1, 10 * SECOND));
        tokio::time::advance(SECOND).await;
    }
    assert_eq!(second_of_next().await, Some(10));

    for (outcome, expected) in [(Outcome::Done, 20), (Outcome::After(60 * SECOND), 30), (Outcome::After(SECOND), 31)] {
        assert!(queue.add_within(1, 10 * SECOND));
        queue.done(1, outcome);
        assert_eq!(second_of_next().await, Some(expected), "{outcome:?}");
    }

    queue.done(1, Outcome::After(60 * SECOND));
    assert!(queue.add_within(1, 10 * SECOND));
    assert_eq!(second_of_next().await, Some(41));
    queue.done(1, Outcome::Done);
    assert_eq!(second_of_next().await, None);
}

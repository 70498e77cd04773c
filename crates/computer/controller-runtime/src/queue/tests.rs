use super::*;
use futures_util::FutureExt as _;
use proptest::prelude::*;
use std::sync::LazyLock;

/// A thousand keys belong to each cluster.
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

async fn within(queue: &Queue<u32>, limit: Duration) -> Option<u32> {
    tokio::time::timeout(limit, queue.next()).await.ok().flatten()
}

#[tokio::test(start_paused = true)]
async fn a_key_waits_once_and_is_with_one_worker_at_a_time() {
    let queue = Queue::new(OPTIONS);
    assert!(queue.add(1) && queue.add(1) && queue.add(2));
    assert_eq!(queue.next().await, Some(1));
    queue.add(1);
    assert_eq!(queue.next().await, Some(2));
    assert_eq!(within(&queue, Duration::from_secs(3600)).await, None, "1 is being worked on");
    queue.done(1, Outcome::Done);
    assert_eq!(within(&queue, Duration::ZERO).await, Some(1), "it was added meanwhile");
    queue.done(1, Outcome::Done);
    queue.done(2, Outcome::Done);
    assert!(queue.is_empty());
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_and_success_forgets_them() {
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
    assert_eq!(before.elapsed().as_secs(), 1, "the first failure again");
}

#[tokio::test(start_paused = true)]
async fn a_change_makes_a_delayed_key_due_at_once() {
    let queue = Queue::new(OPTIONS);
    queue.add_after(1, Duration::from_secs(100));
    assert_eq!(within(&queue, Duration::from_secs(50)).await, None);
    queue.add(1);
    assert_eq!(within(&queue, Duration::ZERO).await, Some(1));
}

#[tokio::test(start_paused = true)]
async fn what_does_not_fit_is_told() {
    let queue = Queue::new(OPTIONS);
    assert!((0..3).all(|key| queue.add(key)));
    assert!(!queue.add(3) && !queue.add_after(4, Duration::ZERO));
    assert!(queue.add(2), "it waits already");
    assert_eq!(queue.room(), 0);
    assert!(queue.take_overflow());
    assert!(!queue.take_overflow());
}

#[tokio::test(start_paused = true)]
async fn every_worker_gets_its_share_and_closing_ends_all() {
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
    let mut got = Vec::new();
    for worker in workers {
        got.extend(worker.await.unwrap());
    }
    got.sort_unstable();
    assert_eq!(got, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_was_full_gives_its_room_back() {
    const KEYS: u32 = 5000;
    let queue = Queue::new(QueueOptions { max_keys: KEYS as usize, ..OPTIONS });
    let room = || {
        let inner = queue.lock();
        (inner.entries.capacity(), inner.ready.size().1)
    };
    assert!((0..KEYS).all(|key| queue.add(key)));
    let full = room();
    for key in 0..KEYS {
        assert_eq!(queue.next().await, Some(key));
        // Some fail at first.
        queue.done(key, if key % 10 == 0 { Outcome::Failed } else { Outcome::Done });
    }
    for _ in 0..KEYS / 10 {
        let key = queue.next().await.unwrap();
        queue.done(key, Outcome::Done);
    }
    assert!(queue.is_empty() && queue.lock().delayed.is_empty());
    assert!(full.0 >= KEYS as usize && full.1 >= KEYS as usize);
    assert_eq!(queue.lock().ready.size().0, 0, "nothing is remembered of a cluster");
    assert!(room().0 < 100 && room().1 < 100, "{:?} of {full:?}", room());
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_makes_workers_wait_holds_up_only_itself() {
    let queue = Queue::new(QueueOptions { max_keys: 100, ..OPTIONS });
    assert!((0..9).chain([1000, 1001, 2000]).all(|key| queue.add(key)));
    let mut got = Vec::new();
    while let Some(key) = within(&queue, Duration::ZERO).await {
        got.push(key);
    }
    assert_eq!(got, [0, 1, 1000, 1001, 2000], "two of a cluster at a time");
    queue.done(1, Outcome::Failed);
    queue.add(3000);
    assert_eq!((queue.next().await, queue.next().await), (Some(2), Some(3000)), "the next comes when one is done");
    assert_eq!(within(&queue, Duration::from_secs(3600)).await, None, "two are still being worked on");
    queue.done(0, Outcome::Done);
    assert_eq!(queue.next().await, Some(3), "who failed is behind those who waited");
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Add(u32),
    Next,
    /// Of those that are worked on.
    Done(usize),
}

proptest! {
    /// Whatever is added, taken and done: every key comes as often as it has to, in the order of its cluster, and as
    /// soon as its cluster may have one more.
    #[test]
    fn no_key_is_lost(steps in proptest::collection::vec(prop_oneof![
        (0..3_u32, 0..5_u32).prop_map(|(cluster, key)| Step::Add(1000 * cluster + key)),
        Just(Step::Next),
        (0..6_usize).prop_map(Step::Done),
    ], 1..200)) {
        let queue = Queue::new(QueueOptions { max_keys: 100, ..OPTIONS });
        // Those that wait, in order, and those that are worked on, with whether they were added meanwhile.
        let (mut waiting, mut working) = (Vec::<u32>::new(), Vec::<(u32, bool)>::new());
        let rest = (0..100).flat_map(|_| [Step::Next, Step::Done(0)]);
        for step in steps.into_iter().chain(rest) {
            match step {
                Step::Add(key) => {
                    queue.add(key);
                    match working.iter_mut().find(|(known, _)| *known == key) {
                        Some((_, again)) => *again = true,
                        None if !waiting.contains(&key) => waiting.push(key),
                        None => {}
                    }
                }
                Step::Next => {
                    let busy = |key: u32| working.iter().filter(|(known, _)| known.cluster() == key.cluster()).count();
                    let next = queue.next().now_or_never().flatten();
                    let due = next.map_or_else(
                        || waiting.iter().position(|key| busy(*key) < OPTIONS.per_cluster),
                        |next| waiting.iter().position(|key| key.cluster() == next.cluster()),
                    );
                    prop_assert_eq!(next, due.map(|due| waiting.remove(due)));
                    if let Some(next) = next {
                        prop_assert!(busy(next) < OPTIONS.per_cluster);
                        working.push((next, false));
                    }
                }
                Step::Done(index) if index < working.len() => {
                    let (key, again) = working.remove(index);
                    queue.done(key, Outcome::Done);
                    waiting.extend(again.then_some(key));
                }
                Step::Done(_) => {}
            }
            prop_assert_eq!(queue.len(), waiting.len() + working.len());
        }
        prop_assert!(queue.is_empty());
        prop_assert_eq!(queue.lock().ready.size().0, 0);
    }
}

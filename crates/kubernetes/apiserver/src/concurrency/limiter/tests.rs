//! Tests queueing, timeouts and cancellation in the limiter.
//!
//! The limiter grants *seats*, each the right to run one request, and shares them fairly between clusters.

use super::*;

const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

fn flow(cluster: &str) -> FlowKey {
    FlowKey { cluster: cluster.into(), user: "u".into() }
}

#[tokio::test(start_paused = true)]
async fn a_queued_request_runs_when_a_seat_is_released() {
    let limiter = ConcurrencyLimiter::new(1, 8, QUEUE_TIMEOUT);
    let first = limiter.acquire(flow("a")).await.unwrap();
    let second = tokio::spawn({
        let limiter = limiter.clone();
        async move { limiter.acquire(flow("b")).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!second.is_finished());
    drop(first);
    drop(second.await.unwrap().unwrap());
    assert!(limiter.queue().is_idle());
}

#[tokio::test(start_paused = true)]
async fn rejects_on_queue_timeout_and_when_the_queue_is_full() {
    let limiter = ConcurrencyLimiter::new(1, 1, QUEUE_TIMEOUT);
    let held = limiter.acquire(flow("a")).await.unwrap();
    let start = Instant::now();
    let (timed_out, queue_full) = tokio::join!(limiter.acquire(flow("b")), limiter.acquire(flow("c")));
    assert_eq!(start.elapsed(), QUEUE_TIMEOUT);
    for rejected in [timed_out, queue_full] {
        let rejected = rejected.unwrap_err();
        assert_eq!((rejected.code, rejected.message.as_str()), (429, "Too many requests, please try again later."));
    }
    drop(held);
    assert!(limiter.queue().is_idle());
}

#[tokio::test(start_paused = true)]
async fn the_seat_of_a_cancelled_request_goes_to_the_next() {
    let limiter = ConcurrencyLimiter::new(1, 8, QUEUE_TIMEOUT);
    let held = limiter.acquire(flow("a")).await.unwrap();
    let mut cancelled = Box::pin(limiter.acquire(flow("b")));
    let mut next = Box::pin(limiter.acquire(flow("c")));
    for waiting in [&mut cancelled, &mut next] {
        assert!(tokio::time::timeout(Duration::from_secs(1), waiting).await.is_err());
    }
    // The seat goes to `b`, which is cancelled before it can use it.
    drop(held);
    drop(cancelled);
    drop(next.await.unwrap());
    assert!(limiter.queue().is_idle());
}

#[tokio::test(start_paused = true)]
async fn stalled_requests_do_not_starve_a_throttled_cluster() {
    // While `light` is active, `flood` is throttled to one seat. It never releases a permit, so it should get one more
    // seat after each `STALL_THRESHOLD`.
    let limiter = ConcurrencyLimiter::with_throttling(64, 64, QUEUE_TIMEOUT, 1);
    let light = async {
        loop {
            drop(limiter.acquire(flow("light")).await.unwrap());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let flood = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let start = Instant::now();
        let permits = futures_util::future::join_all((0..10).map(|_| limiter.acquire(flow("flood")))).await;
        assert!(permits.iter().all(Result::is_ok));
        start.elapsed()
    };
    tokio::select! {
        () = light => {}
        elapsed = flood => {
            assert!((queue::STALL_THRESHOLD * 5..queue::STALL_THRESHOLD * 20).contains(&elapsed), "{elapsed:?}");
        }
    }
}

#[tokio::test]
async fn sixty_greedy_clusters_leave_long_running_permits_for_another() {
    let limiter = ConcurrencyLimiter::without_queue(crate::Options::default().max_long_running);
    let mut held = Vec::new();
    for cluster in 0..60 {
        while let Ok(permit) = limiter.acquire(flow(&cluster.to_string())).await {
            held.push(permit);
        }
    }
    for _ in 0..64 {
        held.push(limiter.acquire(flow("new")).await.unwrap());
    }
}

//! Waiting, giving up and going away.

use super::*;

const PATIENCE: Duration = Duration::from_secs(15);

fn party(cluster: &str) -> Party {
    Party { cluster: cluster.into(), user: "u".into() }
}

#[tokio::test(start_paused = true)]
async fn a_turn_comes_when_a_seat_is_free() {
    let gate = Gate::new(1, 8, PATIENCE);
    let first = gate.enter(party("a")).await.unwrap();
    let second = tokio::spawn({
        let gate = gate.clone();
        async move { gate.enter(party("b")).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!second.is_finished());
    drop(first);
    drop(second.await.unwrap().unwrap());
    assert!(gate.queue().is_idle());
}

#[tokio::test(start_paused = true)]
async fn who_waits_too_long_or_finds_no_place_is_refused() {
    let gate = Gate::new(1, 1, PATIENCE);
    let held = gate.enter(party("a")).await.unwrap();
    let begin = Instant::now();
    let (late, full) = tokio::join!(gate.enter(party("b")), gate.enter(party("c")));
    assert_eq!(begin.elapsed(), PATIENCE);
    for refused in [late, full] {
        let refused = refused.unwrap_err();
        assert_eq!((refused.code, refused.message.as_str()), (429, "Too many requests, please try again later."));
    }
    drop(held);
    assert!(gate.queue().is_idle());
}

#[tokio::test(start_paused = true)]
async fn a_seat_for_somebody_who_left_goes_on_to_the_next() {
    let gate = Gate::new(1, 8, PATIENCE);
    let held = gate.enter(party("a")).await.unwrap();
    let mut gone = Box::pin(gate.enter(party("b")));
    let mut next = Box::pin(gate.enter(party("c")));
    for waiting in [&mut gone, &mut next] {
        assert!(tokio::time::timeout(Duration::from_secs(1), waiting).await.is_err());
    }
    // The seat is given to `b`, which does not take it any more.
    drop(held);
    drop(gone);
    drop(next.await.unwrap());
    assert!(gate.queue().is_idle());
}

#[tokio::test(start_paused = true)]
async fn requests_that_never_end_do_not_stop_a_cluster_that_has_neighbours() {
    let gate = Gate::with_room(64, 64, PATIENCE, 1);
    let modest = async {
        loop {
            drop(gate.enter(party("modest")).await.unwrap());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let flood = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let begin = Instant::now();
        let passes = futures_util::future::join_all((0..10).map(|_| gate.enter(party("flood")))).await;
        assert!(passes.iter().all(Result::is_ok));
        begin.elapsed()
    };
    tokio::select! {
        () = modest => {}
        took = flood => assert!((queue::STALL * 5..queue::STALL * 20).contains(&took), "{took:?}"),
    }
}

#[tokio::test]
async fn sixty_greedy_clusters_leave_long_running_permits_for_another() {
    let gate = Gate::without_queue(crate::Options::default().max_long_running);
    let mut held = Vec::new();
    for cluster in 0..60 {
        while let Ok(permit) = gate.enter(party(&cluster.to_string())).await {
            held.push(permit);
        }
    }
    for _ in 0..64 {
        held.push(gate.enter(party("new")).await.unwrap());
    }
}

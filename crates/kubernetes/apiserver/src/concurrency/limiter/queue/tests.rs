//! Tests the fairness and throttling of the queue.
//!
//! A *seat* is the right to run one request, and a *flow* is the requests of one user in one cluster. The queue prefers
//! flows that have held seats for the least time. It also throttles a cluster whose *demand* (running plus queued
//! requests) exceeds that of another active cluster. A request that runs for long counts as *stalled* on I/O.
//!
//! The arguments of `Queue::new` are the seats, the queue slots, and the fewest seats to which a cluster can be
//! throttled. `usize::MAX` disables throttling.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn flow(cluster: &str, user: &str) -> FlowKey {
    FlowKey { cluster: cluster.into(), user: user.into() }
}

/// Sends requests until one gets no seat. Returns the number that were seated.
fn fill_seats(queue: &mut Queue<&'static str>, flow: &FlowKey) -> usize {
    let mut seated = 0;
    while queue.arrive(flow, "filler", Instant::now()) == Arrival::Seated {
        seated += 1;
    }
    seated
}

#[test]
fn one_flow_cannot_exhaust_seats_or_queue_slots() {
    // One user can take about a third of the free capacity, and less if its cluster already holds some.
    let mut queue = Queue::new(27, 0, usize::MAX);
    assert_eq!(fill_seats(&mut queue, &flow("a", "one")), 9);
    assert_eq!(fill_seats(&mut queue, &flow("a", "two")), 3);
    assert_eq!(fill_seats(&mut queue, &flow("b", "one")), 5);
    assert!(fill_seats(&mut queue, &flow("c", "one")) > 0);
    let mut queue = Queue::new(0, 27, usize::MAX);
    let flood = flow("a", "one");
    let waiting = (0..100).filter(|_| queue.arrive(&flood, "", Instant::now()) != Arrival::Rejected).count();
    assert_eq!(waiting, 9);
    assert_ne!(queue.arrive(&flow("b", "one"), "", Instant::now()), Arrival::Rejected);
}

#[test]
fn the_flow_with_the_least_seat_time_goes_next() {
    let mut queue = Queue::new(1, 1000, usize::MAX);
    let (flood, quiet, other) = (flow("a", "flood"), flow("a", "quiet"), flow("b", "other"));
    assert_eq!(queue.arrive(&flood, "flood", Instant::now()), Arrival::Seated);
    for _ in 0..100 {
        queue.arrive(&flood, "flood", Instant::now());
    }
    queue.arrive(&quiet, "quiet", Instant::now());
    queue.arrive(&other, "other", Instant::now());
    let mut order = Vec::new();
    let mut seated = "flood";
    for _ in 0..4 {
        queue.finish(
            if seated == "other" {
                &other
            } else if seated == "quiet" {
                &quiet
            } else {
                &flood
            },
            SECOND,
        );
        seated = queue.next(Instant::now()).unwrap();
        assert_eq!(queue.next(Instant::now()), None, "there is one seat");
        order.push(seated);
    }
    assert_eq!(order, ["other", "quiet", "flood", "flood"]);
}

#[test]
fn long_requests_cost_more() {
    let mut queue = Queue::new(1, 1000, usize::MAX);
    let (long, short) = (flow("a", "u"), flow("b", "u"));
    queue.arrive(&long, "long", Instant::now());
    for _ in 0..50 {
        queue.arrive(&long, "long", Instant::now());
        queue.arrive(&short, "short", Instant::now());
    }
    let (mut seated, mut short_dispatches) = ("long", 0);
    for _ in 0..44 {
        let (flow, duration) = if seated == "long" { (&long, 10 * SECOND) } else { (&short, SECOND) };
        queue.finish(flow, duration);
        seated = queue.next(Instant::now()).unwrap();
        short_dispatches += usize::from(seated == "short");
    }
    assert!((39..=41).contains(&short_dispatches), "ten short requests should run per long one: {short_dispatches}");
}

#[test]
fn a_new_flow_starts_at_the_current_virtual_time() {
    let mut queue = Queue::new(1, 1000, usize::MAX);
    let (old, new) = (flow("a", "u"), flow("b", "u"));
    queue.arrive(&old, "old", Instant::now());
    for _ in 0..50 {
        queue.arrive(&old, "old", Instant::now());
    }
    for _ in 0..10 {
        queue.finish(&old, SECOND);
        assert_eq!(queue.next(Instant::now()), Some("old"));
    }
    for _ in 0..10 {
        queue.arrive(&new, "new", Instant::now());
    }
    let mut new_dispatches = 0;
    let mut seated = "old";
    for _ in 0..10 {
        queue.finish(if seated == "old" { &old } else { &new }, SECOND);
        seated = queue.next(Instant::now()).unwrap();
        new_dispatches += usize::from(seated == "new");
    }
    assert!((5..=6).contains(&new_dispatches), "the flows should take turns: {new_dispatches}");
}

#[test]
fn idle_flows_leave_no_state() {
    let mut queue = Queue::new(2, 1000, usize::MAX);
    let (a, b) = (flow("a", "u"), flow("b", "u"));
    assert_eq!(queue.arrive(&a, "a", Instant::now()), Arrival::Seated);
    let Arrival::Waiting(first) = queue.arrive(&a, "a1", Instant::now()) else { panic!("a second seat") };
    let Arrival::Waiting(second) = queue.arrive(&a, "a2", Instant::now()) else { panic!("a third seat") };
    assert!(queue.leave(&a, first));
    assert!(!queue.leave(&a, first) && !queue.leave(&b, second));
    queue.finish(&a, SECOND);
    assert_eq!(queue.next(Instant::now()), Some("a2"));
    assert!(!queue.leave(&a, second), "the request should already have a seat");
    queue.finish(&a, SECOND);
    assert!(queue.is_idle());
    assert_eq!((queue.free_seats, queue.free_queue_slots), (2, 1000));
}

const DEMAND_WINDOW: Duration = Duration::from_millis(20);

/// Gives `light` a steady concurrency of `demand`, then sends 40 requests from another cluster in the next window.
/// Returns the queue, the time, and the number of those that were seated.
fn flood_with_competitor(light: &FlowKey, demand: usize) -> (Queue<&'static str>, Instant, usize) {
    let (mut queue, start) = (Queue::new(192, 3000, 1), Instant::now());
    for _ in 0..demand::MIN_ACTIVE_REQUESTS * demand.min(1) {
        for _ in 0..demand {
            assert_eq!(queue.arrive(light, "light", start), Arrival::Seated);
        }
        (0..demand).for_each(|_| queue.finish(light, Duration::ZERO));
    }
    let later = start + DEMAND_WINDOW;
    let flood = flow("flood", "u");
    let seated = (0..40).filter(|_| queue.arrive(&flood, "flood", later) == Arrival::Seated).count();
    (queue, later, seated)
}

#[test]
fn the_cluster_with_higher_demand_is_throttled() {
    let flood = flow("flood", "u");
    let (mut queue, now, seated) = flood_with_competitor(&flow("light", "u"), 8);
    assert_eq!(seated, 9, "throttling starts once the demand exceeds the other cluster's");
    for in_flight in (3..9).rev() {
        assert_eq!(queue.next(now), None, "still at or above the limit with more than {in_flight} in flight");
        queue.finish(&flood, DEMAND_WINDOW);
    }
    assert_eq!(queue.next(now), Some("flood"));
    assert_eq!(queue.next(now), None);
    // The cluster with the lower demand is not throttled.
    let light = flow("light", "u");
    assert!((0..8).all(|_| queue.arrive(&light, "light", now) == Arrival::Seated));
}

#[test]
fn no_throttling_when_alone_or_at_equal_demand() {
    assert_eq!(flood_with_competitor(&flow("light", "u"), 40).2, 40);
    assert_eq!(flood_with_competitor(&flow("light", "u"), 0).2, 40);
    assert_eq!(flood_with_competitor(&FlowKey::anonymous(), 1).2, 40, "anonymous requests cause no throttling");
    let (mut queue, now, seated) = flood_with_competitor(&flow("light", "u"), 1);
    assert_eq!(seated, 2);
    let waiting = std::iter::from_fn(|| queue.next(now + 2 * DEMAND_WINDOW)).count();
    assert_eq!(waiting, 38, "the other cluster is no longer active");
}

#[test]
fn stalled_requests_do_not_count_toward_the_limit() {
    let flood = flow("flood", "u");
    let (mut queue, now, seated) = flood_with_competitor(&flow("light", "u"), 1);
    assert_eq!((seated, queue.next(now)), (2, None));
    let now = now + STALL_THRESHOLD;
    assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
    // The first two requests stay stalled, and each fast request passes its seat to the next.
    for _ in 0..5 {
        queue.finish(&flood, Duration::ZERO);
        assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
    }
    queue.finish(&flood, STALL_THRESHOLD);
    assert_eq!(queue.next(now), None, "a finished stalled request frees no extra seat");
}

#[test]
fn a_flood_is_delayed_while_other_clusters_are_busy() {
    let (light, flood) = (flow("light", "u"), flow("flood", "u"));
    let (mut queue, now, seated) = flood_with_competitor(&light, 2);
    (0..seated).for_each(|_| queue.finish(&flood, Duration::ZERO));
    assert_eq!(queue.arrive(&light, "light", now), Arrival::Seated);
    assert_eq!(queue.next(now), None);
    queue.finish(&light, Duration::ZERO);
    assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
    // After the stall threshold, the flooding cluster makes progress anyway.
    queue.finish(&flood, Duration::ZERO);
    let now = now + STALL_THRESHOLD;
    assert_eq!(queue.arrive(&light, "light", now), Arrival::Seated);
    assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
}

#[test]
fn occasional_requests_cause_no_throttling() {
    let (mut queue, start) = (Queue::new(192, 3000, 1), Instant::now());
    let (light, flood) = (flow("light", "u"), flow("flood", "u"));
    for _ in 1..demand::MIN_ACTIVE_REQUESTS {
        assert_eq!(queue.arrive(&light, "light", start), Arrival::Seated);
    }
    assert!((0..40).all(|_| queue.arrive(&flood, "flood", start + DEMAND_WINDOW) == Arrival::Seated));
}

#[test]
fn slightly_higher_demand_gets_an_equal_share() {
    let (mut queue, start) = (Queue::new(192, 3000, 1), Instant::now());
    let (one, other) = (flow("one", "u"), flow("other", "u"));
    for _ in 0..30 {
        queue.arrive(&one, "one", start);
    }
    let seated = (0..40).filter(|_| queue.arrive(&other, "other", start + DEMAND_WINDOW) == Arrival::Seated).count();
    assert_eq!(seated, 31);
    queue.finish(&other, Duration::ZERO);
    assert_eq!(queue.next(start + DEMAND_WINDOW), None);
    queue.finish(&other, Duration::ZERO);
    assert_eq!(queue.next(start + DEMAND_WINDOW), Some("other"));
}

/// The flows of `count` clusters of one account.
fn account_flows(account: &str, count: usize) -> Vec<FlowKey> {
    let account = crate::concurrency::limiter::test_account(account);
    let cluster = |index: usize| api::account::logical_cluster_name(Some(&account), "c", &index.to_string());
    (0..count).map(|index| flow(&cluster(index), "u")).collect()
}

#[test]
fn an_account_with_many_clusters_leaves_the_reserve_free() {
    let mut queue = Queue::new(1024, 0, usize::MAX);
    queue.reserve(256);
    let seated: usize = account_flows("heavy", 110).iter().map(|flow| fill_seats(&mut queue, flow)).sum();
    assert_eq!(seated, 512);
    assert_eq!(fill_seats(&mut queue, &account_flows("quiet", 1)[0]), 171);
}

#[test]
fn a_cluster_with_many_users_leaves_seats_for_the_rest_of_its_account() {
    let (mut queue, flows) = (Queue::new(192, 0, usize::MAX), account_flows("a", 2));
    for user in 0..100 {
        fill_seats(&mut queue, &flow(&flows[0].cluster, &user.to_string()));
    }
    assert_eq!(fill_seats(&mut queue, &flows[1]), 7);
}

#[test]
fn accounts_take_turns_before_their_clusters_do() {
    let mut queue = Queue::new(1, 10_000, usize::MAX);
    let flows = [account_flows("heavy", 10), account_flows("quiet", 1)].concat();
    for _ in 0..30 {
        for (index, flow) in flows.iter().enumerate() {
            queue.arrive(flow, index, Instant::now());
        }
    }
    let (mut seated, mut turns) = (0, [0; 11]);
    for _ in 0..40 {
        turns[seated] += 1;
        queue.finish(&flows[seated], SECOND);
        seated = queue.next(Instant::now()).unwrap();
    }
    assert_eq!(turns, [2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 20]);
}

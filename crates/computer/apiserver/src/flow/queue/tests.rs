//! Who goes next, who is refused, and what is remembered.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn party(cluster: &str, user: &str) -> Party {
    Party { cluster: cluster.into(), user: user.into() }
}

/// Lets as many in as get a seat.
fn fill(queue: &mut Queue<&'static str>, party: &Party) -> usize {
    let mut seated = 0;
    while queue.arrive(party, "filler", Instant::now()) == Arrival::Seated {
        seated += 1;
    }
    seated
}

#[test]
fn nobody_gets_the_last_seat_or_place() {
    let mut queue = Queue::new(27, 0, usize::MAX);
    assert_eq!(fill(&mut queue, &party("a", "one")), 9);
    assert_eq!(fill(&mut queue, &party("a", "two")), 3);
    assert_eq!(fill(&mut queue, &party("b", "one")), 5);
    assert!(fill(&mut queue, &party("c", "one")) > 0);
    let mut queue = Queue::new(0, 27, usize::MAX);
    let flood = party("a", "one");
    let waiting = (0..100).filter(|_| queue.arrive(&flood, "", Instant::now()) != Arrival::Refused).count();
    assert_eq!(waiting, 9);
    assert_ne!(queue.arrive(&party("b", "one"), "", Instant::now()), Arrival::Refused);
}

#[test]
fn who_used_least_goes_next() {
    let mut queue = Queue::new(1, 1000, usize::MAX);
    let (flood, quiet, other) = (party("a", "flood"), party("a", "quiet"), party("b", "other"));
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
    let (long, short) = (party("a", "u"), party("b", "u"));
    queue.arrive(&long, "long", Instant::now());
    for _ in 0..50 {
        queue.arrive(&long, "long", Instant::now());
        queue.arrive(&short, "short", Instant::now());
    }
    let (mut seated, mut shorts) = ("long", 0);
    for _ in 0..44 {
        let (party, took) = if seated == "long" { (&long, 10 * SECOND) } else { (&short, SECOND) };
        queue.finish(party, took);
        seated = queue.next(Instant::now()).unwrap();
        shorts += usize::from(seated == "short");
    }
    assert!((39..=41).contains(&shorts), "ten short ones for each long one: {shorts}");
}

#[test]
fn a_newcomer_is_neither_ahead_nor_behind() {
    let mut queue = Queue::new(1, 1000, usize::MAX);
    let (old, new) = (party("a", "u"), party("b", "u"));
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
    let mut news = 0;
    let mut seated = "old";
    for _ in 0..10 {
        queue.finish(if seated == "old" { &old } else { &new }, SECOND);
        seated = queue.next(Instant::now()).unwrap();
        news += usize::from(seated == "new");
    }
    assert!((5..=6).contains(&news), "they take turns: {news}");
}

#[test]
fn nothing_is_kept_of_who_is_gone() {
    let mut queue = Queue::new(2, 1000, usize::MAX);
    let (a, b) = (party("a", "u"), party("b", "u"));
    assert_eq!(queue.arrive(&a, "a", Instant::now()), Arrival::Seated);
    let Arrival::Waiting(first) = queue.arrive(&a, "a1", Instant::now()) else { panic!("a second seat") };
    let Arrival::Waiting(second) = queue.arrive(&a, "a2", Instant::now()) else { panic!("a third seat") };
    assert!(queue.leave(&a, first));
    assert!(!queue.leave(&a, first) && !queue.leave(&b, second));
    queue.finish(&a, SECOND);
    assert_eq!(queue.next(Instant::now()), Some("a2"));
    assert!(!queue.leave(&a, second), "it has a seat");
    queue.finish(&a, SECOND);
    assert!(queue.is_idle());
    assert_eq!((queue.seats, queue.places), (2, 1000));
}

const TICK: Duration = Duration::from_millis(20);

/// A queue in which `modest` has asked steadily for so many requests at once, and how many of 40 `flood` got later.
fn beside(modest: &Party, asked: usize) -> (Queue<&'static str>, Instant, usize) {
    let (mut queue, begin) = (Queue::new(192, 3000, 1), Instant::now());
    for _ in 0..neighbours::STEADY * asked.min(1) {
        for _ in 0..asked {
            assert_eq!(queue.arrive(modest, "modest", begin), Arrival::Seated);
        }
        (0..asked).for_each(|_| queue.finish(modest, Duration::ZERO));
    }
    let later = begin + TICK;
    let flood = party("flood", "u");
    let seated = (0..40).filter(|_| queue.arrive(&flood, "flood", later) == Arrival::Seated).count();
    (queue, later, seated)
}

#[test]
fn who_asks_for_more_than_another_leaves_room() {
    let flood = party("flood", "u");
    let (mut queue, now, seated) = beside(&party("modest", "u"), 8);
    assert_eq!(seated, 9, "it has asked for more only then");
    for under_way in (3..9).rev() {
        assert_eq!(queue.next(now), None, "{under_way} more than half as many are under way");
        queue.finish(&flood, TICK);
    }
    assert_eq!(queue.next(now), Some("flood"));
    assert_eq!(queue.next(now), None);
    // The first one may have as many as it likes.
    let modest = party("modest", "u");
    assert!((0..8).all(|_| queue.arrive(&modest, "modest", now) == Arrival::Seated));
}

#[test]
fn who_is_alone_or_asks_for_as_much_has_no_bound() {
    assert_eq!(beside(&party("modest", "u"), 40).2, 40);
    assert_eq!(beside(&party("modest", "u"), 0).2, 40);
    assert_eq!(beside(&Party::stranger(), 1).2, 40, "strangers hold nobody up");
    let (mut queue, now, seated) = beside(&party("modest", "u"), 1);
    assert_eq!(seated, 2);
    let waiting = std::iter::from_fn(|| queue.next(now + 2 * TICK)).count();
    assert_eq!(waiting, 38, "the other one has not asked for anything lately");
}

#[test]
fn what_waits_for_something_else_does_not_count() {
    let flood = party("flood", "u");
    let (mut queue, now, seated) = beside(&party("modest", "u"), 1);
    assert_eq!((seated, queue.next(now)), (2, None));
    let now = now + STALL;
    assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
    // The others go on hanging, and this one leaves its seat to the next.
    for _ in 0..5 {
        queue.finish(&flood, Duration::ZERO);
        assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
    }
    queue.finish(&flood, STALL);
    assert_eq!(queue.next(now), None, "one hangs no more");
}

#[test]
fn a_flood_begins_nothing_while_others_need_the_processors() {
    let (modest, flood) = (party("modest", "u"), party("flood", "u"));
    let (mut queue, now, seated) = beside(&modest, 2);
    (0..seated).for_each(|_| queue.finish(&flood, Duration::ZERO));
    assert_eq!(queue.arrive(&modest, "modest", now), Arrival::Seated);
    assert_eq!(queue.next(now), None);
    queue.finish(&modest, Duration::ZERO);
    assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
    // It does not wait for ever.
    queue.finish(&flood, Duration::ZERO);
    let now = now + STALL;
    assert_eq!(queue.arrive(&modest, "modest", now), Arrival::Seated);
    assert_eq!((queue.next(now), queue.next(now)), (Some("flood"), None));
}

#[test]
fn who_asks_now_and_then_bounds_nobody() {
    let (mut queue, begin) = (Queue::new(192, 3000, 1), Instant::now());
    let (modest, flood) = (party("modest", "u"), party("flood", "u"));
    for _ in 1..neighbours::STEADY {
        assert_eq!(queue.arrive(&modest, "modest", begin), Arrival::Seated);
    }
    assert!((0..40).all(|_| queue.arrive(&flood, "flood", begin + TICK) == Arrival::Seated));
}

#[test]
fn who_asks_for_a_little_more_gets_as_much() {
    let (mut queue, begin) = (Queue::new(192, 3000, 1), Instant::now());
    let (one, other) = (party("one", "u"), party("other", "u"));
    for _ in 0..30 {
        queue.arrive(&one, "one", begin);
    }
    let seated = (0..40).filter(|_| queue.arrive(&other, "other", begin + TICK) == Arrival::Seated).count();
    assert_eq!(seated, 31);
    queue.finish(&other, Duration::ZERO);
    assert_eq!(queue.next(begin + TICK), None);
    queue.finish(&other, Duration::ZERO);
    assert_eq!(queue.next(begin + TICK), Some("other"));
}

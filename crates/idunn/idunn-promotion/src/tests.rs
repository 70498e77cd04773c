//! The rules that are small enough for a table.

use super::*;
use idunn_runtime::{Digest, Name};
use std::time::Duration;

fn at(boot: &str, up_seconds: u64, unix_seconds: u64) -> Time {
    Time { boot: Digest::of(boot), up_millis: up_seconds * 1000, unix_millis: unix_seconds * 1000 }
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn request(id: &str, kind: Kind) -> Request {
    Request { id: name(id), kind, by: "ann".to_owned(), at: at("a", 0, 0) }
}

#[test]
fn time_passes_by_the_boot_clock_whatever_the_time_of_day_says() {
    let seconds = Duration::from_secs;
    for (earlier, now, passed) in [
        (at("a", 10, 1000), at("a", 15, 5), seconds(5)),
        (at("a", 10, 5), at("a", 15, 1_000_000), seconds(5)),
        // Of another boot it is only known that it was before this one.
        (at("a", 1000, 0), at("b", 7, 0), seconds(7)),
        (at("a", 15, 0), at("a", 10, 0), seconds(0)),
    ] {
        assert_eq!(now.since(&earlier), passed);
    }
}

#[test]
fn restarts_wait_five_seconds_doubling_to_five_minutes() {
    let mut restarts = Restarts { streak: 0, charged: Vec::new() };
    let pauses: Vec<_> = (0..9).map(|_| continuity::charge(&mut restarts, at("a", 0, 0)).as_secs()).collect();
    assert_eq!(pauses, [5, 10, 20, 40, 80, 160, 300, 300, 300]);
    assert_eq!(restarts.charged.len(), continuity::MANY);
}

#[test]
fn a_stop_admits_when_it_is_absent_or_clear_and_halts_otherwise() {
    let text = String::new;
    for (reading, admits) in [
        (Reading::Absent, true),
        (Reading::Clear, true),
        (Reading::Engaged { by: text(), reason: text() }, false),
        (Reading::Unreadable(text()), false),
    ] {
        let stop = Stop { owner: Owner::Steward("mind".to_owned()), reading, clear: text() };
        assert_eq!(stop.admits(), admits, "{stop}");
    }
}

#[test]
fn orders_are_refused_with_the_command_that_helps() {
    let now = at("a", 0, 0);
    let state = State::new(name("lantern"), now);
    let one = state.submit(request("up-1", Kind::Deploy), 1).unwrap();
    assert_eq!(one.submit(request("up-1", Kind::Deploy), 1), Err(Refused::Repeated(name("up-1"))));
    assert_eq!(one.submit(request("up-2", Kind::Deploy), 1), Err(Refused::Full(1)));
    assert_eq!(state.submit(request("up-2", Kind::Rollback), 1), Err(Refused::NotStatic(name("lantern"))));
    assert_eq!(one.cancel(&name("up-2"), "ann", now), Err(Refused::Unknown(name("up-2"))));
    assert_eq!(one.cancel(&name("up-1"), "ann", now).unwrap().queue, []);

    let Step::Write(mut begun) = next(&one, &Observed::default(), now) else { panic!("it does not begin") };
    assert_eq!(begun.revision, one.revision + 1);
    assert_eq!(begun.expire(&name("up-1"), "ann", Writes::Accept, now), Err(Refused::NotTaken(name("up-1"))));
    let tx = begun.deployment.as_mut().unwrap();
    (tx.phase, tx.taken, tx.leased) = (Phase::AwaitingReady, Some(now), true);
    assert_eq!(begun.cancel(&name("up-1"), "ann", now), Err(Refused::Taken(name("up-1"))));
    let refused = begun.expire(&name("up-1"), "ann", Writes::Refuse, now).unwrap_err();
    assert!(refused.to_string().contains("`idunn expire up-1 --accept-writes`"), "{refused}");
    let given_up = begun.expire(&name("up-1"), "ann", Writes::Accept, now).unwrap();
    let outcome = given_up.deployment.as_ref().unwrap().outcome.clone();
    assert_eq!(outcome, Some(Outcome::FailedAfterFencing(Failure::Cancelled("ann".to_owned()))));
    assert_eq!(given_up.cancel(&name("up-1"), "ann", now), Err(Refused::Ending(name("up-1"))));
}

/// A target with a service that was admitted, or a site that is shown.
fn with(product: Product, now: Time) -> State {
    let terms = Terms {
        product,
        routed: false,
        leased: false,
        rollout: Rollout::StopFirst,
        slots: 1,
        retain: 1,
        deadlines: Deadlines::default(),
        drain: Duration::ZERO,
    };
    let sealed = Sealed { release: Digest::of("release"), plan: Digest::of("plan"), terms };
    let member = Membership { instance: Digest::of("process"), slot: 0 };
    let service = product == Product::Service;
    State {
        admitted: service.then_some(Generation { member, sealed, since: now }),
        site: (!service).then_some(Site { shown: sealed, before: None, since: now }),
        ..State::new(name("lantern"), now)
    }
}

#[test]
fn what_cannot_be_taken_down_when_its_turn_comes_is_left_as_it_is() {
    let now = at("a", 0, 0);
    let down = |state: &State| {
        // Behind another order, it may make sense later.
        let state = state.submit(request("up-1", Kind::Deploy), 2).unwrap();
        let state = state.submit(request("down-2", Kind::Down), 2).unwrap().cancel(&name("up-1"), "ann", now).unwrap();
        let Step::Write(begun) = next(&state, &Observed::default(), now) else { panic!("it does not begin") };
        *begun
    };
    let site = down(&with(Product::Site, now));
    let failed = Outcome::FailedBeforeFencing(Failure::NothingRuns);
    assert_eq!((site.down, site.deployment.unwrap().outcome), (None, Some(failed)));

    let first = down(&with(Product::Service, now));
    let cancelled = first.cancel(&name("down-2"), "ann", now).unwrap();
    assert_eq!((first.down, cancelled.down), (Some(now), None));

    let later = at("a", 1, 1);
    let again = down(&State { down: Some(later), ..with(Product::Service, now) });
    assert_eq!(again.cancel(&name("down-2"), "ann", now), Err(Refused::Over(name("down-2"))));
    assert_eq!((again.down, again.deployment.unwrap().outcome), (Some(later), Some(Outcome::Unchanged)));
}

#[test]
fn a_removal_that_is_called_off_has_removed_nothing() {
    let now = at("a", 0, 0);
    let down = State { down: Some(now), ..with(Product::Service, now) };
    let asked = down.submit(request("remove-1", Kind::Remove), 1).unwrap();
    let Step::Write(begun) = next(&asked, &Observed::default(), now) else { panic!("it does not begin") };
    let is_removed = |state: State| {
        let Step::Write(over) = next(&state, &Observed::default(), now) else { panic!("it does not end") };
        assert!(!over.knows(&name("remove-1")));
        over.is_removed()
    };
    let cancelled = begun.cancel(&name("remove-1"), "ann", now).unwrap();
    assert_eq!(cancelled.check_removal(), Ok(()));
    assert!(!is_removed(cancelled));
    assert!(is_removed(begun.expire(&name("remove-1"), "ann", Writes::Refuse, now).unwrap()));
}

#[test]
fn nothing_is_done_while_nothing_is_known() {
    let now = at("a", 0, 0);
    let state = State::new(name("lantern"), now);
    assert_eq!(next(&state, &Observed::default(), now), Step::Wait(Wait::default()));
}

#[test]
fn the_state_is_stored_as_a_positional_array() {
    let now = at("a", 0, 0);
    let state = State::new(name("lantern"), now).submit(request("up-1", Kind::Deploy), 1).unwrap();
    let Step::Write(state) = next(&state, &Observed::default(), now) else { panic!("it does not begin") };
    let state = state.submit(request("up-2", Kind::Deploy), 1).unwrap();
    let state = state.cancel(&name("up-1"), "ann", now).unwrap();
    let bytes = rmp_serde::to_vec(&state).unwrap();
    assert_eq!(bytes[0], 0x9b, "an array of eleven");
    assert_eq!(rmp_serde::from_slice::<State>(&bytes).unwrap(), state);
}

use super::contract::OUTDATED_MESSAGE;
use super::*;
use crate::kinds::Kind;
use market_protocol::requester::Outcome;
use rental::Phase::{Ended, Ready, Releasing, Requesting, Starting};
use serde_json::{Value, json};

/// An object with one contract, and a rental service that changes only when a test tells it to.
struct World {
    spec: Value,
    status: Status,
    rentals: Vec<(Origin, Rental)>,
    is_deleted: bool,
    permission: Permission,
    now: Timestamp,
}

impl World {
    fn new(ttl_seconds: Option<u32>) -> Self {
        Self {
            spec: json!({"ttlSeconds": ttl_seconds, "contracts": [{"name": "web", "state": "requested"}]}),
            status: Status::default(),
            rentals: Vec::new(),
            is_deleted: false,
            permission: Permission::Rent,
            now: Self::START,
        }
    }

    /// In the future, because `Request::validate` compares the expiry with the real clock.
    const START: Timestamp = Timestamp::constant(5_000_000_000, 0);

    fn deployed(ttl_seconds: Option<u32>) -> Self {
        let mut world = Self::new(ttl_seconds);
        assert_eq!(world.reconcile(), ["request"]);
        world.set_phase(Ready);
        assert_eq!((world.reconcile().len(), world.status.phase), (0, Phase::Deployed));
        world
    }

    /// Computes a plan and stores its status, as if the process crashed before the effects.
    fn plan(&mut self) -> Plan {
        self.now += SignedDuration::from_millis(1);
        let kind = if self.spec["ttlSeconds"].is_null() { Kind::Infra } else { Kind::EphemeralInfra };
        let plan = plan(Input {
            declaration: &Declaration::parse(kind, &self.spec).unwrap(),
            status: &self.status,
            rentals: &self.rentals,
            started_at: Self::START,
            is_deleted: self.is_deleted,
            permission: self.permission,
            now: self.now,
        });
        self.status = serde_json::from_value(json!(plan.status)).unwrap();
        plan
    }

    /// Performs a plan, and returns the names of its effects.
    fn reconcile(&mut self) -> Vec<&'static str> {
        self.plan().effects.into_iter().map(|effect| self.perform(effect)).collect()
    }

    fn perform(&mut self, effect: Effect) -> &'static str {
        match effect {
            Effect::Request { contract, attempt, request } => {
                let mut others = self.rentals.iter().filter(|(origin, _)| origin.contract == contract);
                assert!(others.all(|(_, rental)| rental.phase == Ended), "two VMs for one contract");
                let rental = json!({
                    "id": self.rentals.len().to_string(), "owner": "did:web:owner.example", "name": contract,
                    "phase": Requesting, "cpus": request.cpus.unwrap_or(1), "memoryMib": 1, "diskMib": 1,
                    "createdAt": self.now, "expiresAt": request.expires_at, "steps": [], "addresses": [],
                    "hostKeys": [], "labels": {},
                });
                let (account, object, uid) = Default::default();
                let origin = Origin { account, kind: Kind::Infra, object, uid, contract, attempt };
                self.rentals.push((origin, serde_json::from_value(rental).unwrap()));
                "request"
            }
            Effect::StartService(..) => "start",
            Effect::Release(id) => {
                self.rentals[id.parse::<usize>().unwrap()].1.phase = Releasing;
                "release"
            }
            Effect::SetExpiry(id, time) => {
                self.rentals[id.parse::<usize>().unwrap()].1.expires_at = Some(time);
                "expiry"
            }
        }
    }

    fn rental(&mut self) -> &mut Rental {
        &mut self.rentals.last_mut().unwrap().1
    }

    fn set_phase(&mut self, phase: rental::Phase) {
        self.rental().phase = phase;
        self.rental().receipt = (phase != Requesting).then(|| "at://receipt".into());
    }

    fn end(&mut self, outcome: Outcome, termination: Option<&str>) {
        let end = json!({"outcome": outcome, "expired": false, "termination": termination, "message": "why"});
        (self.rental().phase, self.rental().end) = (Ended, serde_json::from_value(end).unwrap());
    }

    fn edit(&mut self, field: &str, value: Value) {
        self.spec["contracts"][0][field] = value;
    }

    fn contract(&self) -> &ContractStatus {
        &self.status.contracts[0]
    }
}

#[test]
fn a_crash_before_or_after_the_request_yields_one_vm() {
    let mut world = World::new(None);
    let attempt = world.plan().status.contracts[0].attempt.clone();
    assert_eq!(world.reconcile(), ["request"]);
    for phase in [Requesting, Starting] {
        world.set_phase(phase);
        assert_eq!((world.reconcile().len(), world.status.phase), (0, Phase::Deploying));
    }
    assert_eq!(world.contract().attempt, attempt);
}

#[test]
fn a_start_applies_once_to_the_running_vm() {
    let mut world = World::new(None);
    world.edit("agent", json!({"command": "true"}));
    assert_eq!(world.reconcile(), ["request"]);
    world.set_phase(Ready);
    let services = |status: Value| serde_json::from_value(json!({"agent": status})).unwrap();
    world.rental().services = services(json!({"state": "Installed"}));
    assert!(world.reconcile().is_empty());
    world.edit("agent", json!({"command": "true", "start": true}));
    assert_eq!(world.reconcile(), ["start"]);
    assert_eq!(world.contract().message, None);
    world.rental().services = services(json!({"state": "StartRequested", "error": "sign in"}));
    assert!(world.reconcile().is_empty());
    assert_eq!(world.contract().message.as_deref(), Some("cannot start the agent: sign in"));
}

#[test]
fn every_way_to_withdraw_a_contract_releases_its_vm() {
    type Change = fn(&mut World);
    let cases: [(Change, Phase, Phase); 6] = [
        (|world| world.edit("state", json!("released")), Phase::Releasing, Phase::Released),
        (|world| world.edit("state", json!("staged")), Phase::Releasing, Phase::Staged),
        (|world| world.spec["contracts"] = json!([]), Phase::Releasing, Phase::Staged),
        (|world| world.is_deleted = true, Phase::Deleting, Phase::Ended),
        (|world| world.permission = Permission::Suspended, Phase::Releasing, Phase::Pending),
        (|world| world.spec["ttlSeconds"] = json!(60), Phase::Ending, Phase::Ended),
    ];
    for (change, during, after) in cases {
        let mut world = World::deployed(None);
        world.now += SignedDuration::from_mins(2);
        change(&mut world);
        // The first plan is lost in a crash.
        world.plan();
        assert_eq!((world.reconcile(), world.status.phase), (vec!["release"], during));
        assert_eq!((world.reconcile().len(), world.status.ended_at), (0, None));
        world.end(Outcome::Complete, None);
        assert_eq!((world.reconcile().len(), world.status.phase), (0, after));
    }
}

#[test]
fn a_contract_that_is_requested_again_waits_for_its_previous_vm() {
    let mut world = World::deployed(None);
    world.edit("state", json!("released"));
    assert_eq!(world.reconcile(), ["release"]);
    world.edit("state", json!("requested"));
    assert_eq!((world.reconcile().len(), world.contract().phase), (0, ContractPhase::Releasing));
    world.end(Outcome::Complete, None);
    assert_eq!(world.reconcile(), ["request"]);
}

#[test]
fn only_a_later_release_time_repeats_the_release() {
    let mut world = World::deployed(None);
    world.edit("state", json!("released"));
    for (time, count) in [("02", 1), ("02", 0), ("01", 0), ("03", 1)] {
        world.edit("releaseRequestedAt", json!(format!("2026-01-{time}T00:00:00Z")));
        assert_eq!(world.reconcile().len(), count, "{time}");
    }
}

#[test]
fn an_edit_replaces_an_open_request_and_keeps_a_vm() {
    let mut world = World::new(None);
    world.reconcile();
    world.edit("cpus", json!(2));
    assert_eq!(world.reconcile(), ["release"]);
    world.end(Outcome::Complete, None);
    assert_eq!((world.reconcile(), world.rental().cpus), (vec!["request"], 2));

    world.set_phase(Ready);
    for (field, value) in [("cpus", json!(4)), ("computeKind", json!("deno"))] {
        world.edit(field, value);
        assert_eq!((world.reconcile().len(), world.status.phase), (0, Phase::Deployed));
        assert_eq!(world.contract().message.as_deref(), Some(OUTDATED_MESSAGE));
    }
}

#[test]
fn a_vm_that_has_stopped_is_not_rented_again_without_an_edit() {
    for (outcome, termination, phase) in [
        (Outcome::Terminated, Some("guest_poweroff"), ContractPhase::Released),
        (Outcome::Complete, None, ContractPhase::Released),
        (Outcome::Terminated, Some("vmm_exited"), ContractPhase::Failed),
        (Outcome::NetworkTimeout, None, ContractPhase::Failed),
    ] {
        let mut world = World::deployed(None);
        world.end(outcome, termination);
        assert_eq!((world.reconcile().len(), world.contract().phase), (0, phase));
        // The rental service forgets an ended rental, and a suspension comes and goes.
        world.rentals.clear();
        world.now += SignedDuration::from_hours(48);
        for permission in [Permission::Suspended, Permission::Rent] {
            world.permission = permission;
            assert_eq!((world.reconcile().len(), world.contract().phase), (0, phase));
        }
        assert_eq!(world.status.message.as_deref(), Some("web: why"));
        world.edit("mem", json!("2G"));
        assert_eq!(world.reconcile(), ["request"]);
    }
}

#[test]
fn an_auction_without_a_winner_is_repeated_with_backoff() {
    let mut world = World::new(Some(3600));
    for delay in [15, 30, 60, 120, 240, 300, 300] {
        assert_eq!(world.reconcile(), ["request"]);
        world.end(Outcome::NoBids, None);
        let plan = world.plan();
        assert_eq!((plan.effects.len(), plan.status.phase), (0, Phase::Degraded));
        assert_eq!(plan.wake_at.unwrap().as_second() - world.now.as_second(), delay);
        world.now = plan.wake_at.unwrap();
    }
}

#[test]
fn a_rejected_request_is_repeated_and_stays_visible() {
    let mut world = World::new(None);
    world.plan();
    report_rejection(&mut world.status, "web", "limit reached".into());
    let rejected = world.status.clone();
    assert_eq!((world.reconcile(), &world.status), (vec!["request"], &rejected));
    world.reconcile();
    assert_eq!((world.status.phase, &world.status.message), (Phase::Deploying, &None));
}

#[test]
fn only_the_writer_rents_and_a_former_writer_keeps_its_vms() {
    let mut world = World::new(None);
    world.permission = Permission::Keep;
    assert_eq!((world.reconcile().len(), world.status.phase), (0, Phase::Pending));
    let mut world = World::deployed(None);
    world.permission = Permission::Keep;
    assert_eq!((world.reconcile().len(), world.status.phase), (0, Phase::Deployed));
}

#[test]
fn the_rental_expires_with_the_object() {
    let mut world = World::deployed(Some(60));
    let after = |seconds| Some(World::START + SignedDuration::from_secs(seconds));
    assert_eq!((world.rental().expires_at, world.plan().wake_at), (after(60), after(60)));
    world.spec["ttlSeconds"] = json!(120);
    assert_eq!((world.reconcile(), world.rental().expires_at), (vec!["expiry"], after(120)));
    world.now = after(120).unwrap();
    assert_eq!((world.reconcile(), world.status.end_reason), (vec!["release"], Some(EndReason::Deadline)));
}

#[test]
fn end_when_decides_whether_finished_contracts_end_the_object() {
    for (end_when, other_state, expected) in [
        ("complete", "released", Some(EndReason::Complete)),
        ("complete", "staged", None),
        ("deadline", "released", None),
    ] {
        let mut world = World::deployed(Some(60));
        world.spec["endWhen"] = json!(end_when);
        world.spec["contracts"].as_array_mut().unwrap().push(json!({"name": "other", "state": other_state}));
        assert_eq!((world.reconcile().len(), world.status.end_reason), (0, None));
        world.end(Outcome::Terminated, Some("guest_poweroff"));
        assert_eq!((world.reconcile().len(), world.status.end_reason), (0, expected));
        assert_eq!(world.status.ended_at.is_some(), expected.is_some());
    }
}

#[test]
fn the_status_names_the_transport_that_replaces_opentunnel() {
    let mut world = World::new(None);
    world.spec["contracts"][0]["tunnels"] = json!([{"tag": "site", "port": 80, "transport": "opentunnel"}]);
    assert_eq!(world.reconcile(), ["request"]);
    world.set_phase(Ready);
    world.reconcile();
    assert_eq!(world.status.phase, Phase::Deployed);
    for (url, has_notice) in [("https://site.id.tunnel.test", false), ("https://did-key-zq3s.relay.test", true)] {
        world.rental().addresses = serde_json::from_value(json!([{"tag": "site", "address": url}])).unwrap();
        world.reconcile();
        let message = world.status.message.clone().unwrap_or_default();
        assert_eq!(message.starts_with("web: the tunnel site uses an ingress relay instead"), has_notice, "{message}");
    }
}

#[test]
fn the_status_shows_when_a_vm_without_a_deadline_ends() {
    let mut world = World::deployed(None);
    let contract_end = World::START + SignedDuration::from_hours(30 * 24);
    world.rental().expires_at = Some(contract_end);
    assert_eq!((world.reconcile().len(), world.contract().expires_at), (0, Some(contract_end)));
    world.edit("state", json!("released"));
    assert_eq!((world.reconcile(), world.contract().expires_at), (vec!["release"], None));
}

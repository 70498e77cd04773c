use super::*;
use compute_api::pricing::{Bill, Price};

const PAUSE_SECONDS: i64 = 180;

fn offering(name: &str, memory_mib: u32, micros_per_hour: u64) -> Offering {
    let size = NodeSize { cpus: 2, memory_mib, disk_mib: 40 << 10 };
    Offering::new(name, Architecture::Amd64, size, Price::new(micros_per_hour, "EUR", 3600, 3600))
}

/// A machine of the cluster `shop`, which is billed by the hour.
pub(crate) fn machine(micros_per_hour: u64, since: i64) -> Machine {
    Machine {
        cluster: "shop".to_owned(),
        cluster_name: "shop".to_owned(),
        node: "node".to_owned(),
        bill: Bill::new(&offering("small", 4096, micros_per_hour), since),
        vm: None,
        seen_at: since,
        secret_digest: None,
        link_key: None,
        report_digest: None,
        is_check: false,
        has_joined: false,
        loss: None,
        is_released: false,
    }
}

fn created(micros_per_hour: u64, since: i64) -> Machine {
    Machine { vm: Some("1".to_owned()), ..machine(micros_per_hour, since) }
}

#[test]
fn a_fallback_fits_and_costs_at_most_three_times_the_cheapest_on_sale() {
    let mut offerings =
        [offering("tiny", 1024, 1), offering("fits", 4096, 10), offering("next", 8192, 30), offering("dear", 8192, 31)];
    let size = offerings[1].node_size();
    let names = |offerings: &[Offering], architecture| {
        let (candidates, _) = split_by_price(&fitting(offerings, size, architecture));
        Vec::from_iter(candidates.iter().map(|found| found.name.clone()))
    };
    assert_eq!(names(&offerings, Architecture::Amd64), ["fits", "next"]);
    assert!(names(&offerings, Architecture::Arm64).is_empty());
    offerings[1].is_available = false;
    assert_eq!(names(&offerings, Architecture::Amd64), ["next", "dear"]);
}

#[test]
fn a_loop_that_replaces_one_node_every_minute_buys_a_bounded_number_of_hours() {
    for (limits, expected_per_hour) in [(Limits::new(Some(1), None), 3), (Limits::new(None, Some(250)), 2)] {
        let mut ledger = Ledger::default();
        let mut bought = 0;
        for now in (0..10 * 3600).step_by(60) {
            ledger.remove("machine", now);
            bought += ledger.admit("machine", created(100, now), limits.unwrap(), PAUSE_SECONDS).iter().count();
        }
        assert_eq!(bought, 10 * expected_per_hour);
    }
}

#[test]
fn an_account_that_replaces_its_node_every_minute_leaves_room_for_others() {
    let of = |cluster: &str, now| Machine { cluster: cluster.to_owned(), ..created(100, now) };
    let churning = api::account::logical_cluster_name(Some(&api::account::new_account_id("account")), "shop", "uid");
    for limits in [Limits::new(Some(1), None).unwrap(), Limits::new(None, Some(400)).unwrap()] {
        let mut ledger = Ledger::default();
        let mut refusals = Vec::new();
        for now in (0..1800).step_by(60) {
            ledger.remove("machine", now);
            refusals.extend(ledger.admit("machine", of(&churning, now), limits, PAUSE_SECONDS).err());
        }
        assert!(refusals.len() > 20 && refusals.iter().all(|text| text.contains("of this account")), "{refusals:?}");
        ledger.admit("other", of("operators", 1800), limits, PAUSE_SECONDS).unwrap();
    }
}

#[test]
fn an_outage_of_the_cloud_pauses_the_requests_for_growing_times() {
    let limits = Limits::new(Some(100), None).unwrap();
    let mut ledger = Ledger::default();
    let mut request_minutes = Vec::new();
    let mut now = 3600;
    while request_minutes.len() < 6 {
        let ids = ["a", "b", "c"];
        if ids.iter().all(|id| ledger.admit(id, machine(1, now), limits, PAUSE_SECONDS).is_ok()) {
            request_minutes.push(now / 60 - 60);
            now += PAUSE_SECONDS;
            for id in ids {
                ledger.record_absence(id, "it is absent", now, PAUSE_SECONDS);
                ledger.remove(id, now);
            }
        } else {
            now += 60;
        }
    }
    assert_eq!(request_minutes, [0, 3, 6, 12, 21, 36]);
    assert_eq!(ledger.failed_boots, Failures::default());
}

#[test]
fn vms_that_are_released_before_their_join_timeout_also_count() {
    let limits = Limits::new(Some(100), None).unwrap();
    for (lifetime, expected) in [(PAUSE_SECONDS - 1, 10), (PAUSE_SECONDS, 3)] {
        let mut ledger = Ledger::default();
        let mut bought = 0;
        for now in (0..10 * 3600).step_by(3600) {
            bought += ledger.admit("machine", created(1, now), limits, PAUSE_SECONDS).iter().count();
            for _ in 0..2 {
                ledger.record_release("machine", now + lifetime, PAUSE_SECONDS);
            }
            ledger.remove("machine", now + lifetime);
        }
        assert_eq!(bought, expected);
    }
}

#[test]
fn failed_boots_stop_all_clusters_and_failed_joins_only_their_own() {
    let limits = Limits::new(Some(100), None).unwrap();
    let fail_three_times = |link_key: Option<&str>| {
        let mut ledger = Ledger::default();
        for id in ["a", "b", "c"] {
            let failing = Machine { link_key: link_key.map(str::to_owned), ..machine(1, 0) };
            ledger.admit(id, failing, limits, PAUSE_SECONDS).unwrap();
            ledger.record_loss(id, "it failed", 0);
            ledger.record_loss(id, "it failed", 0);
        }
        ledger
    };
    let admits = |ledger: &Ledger, cluster: &str, now| {
        let next = Machine { cluster: cluster.to_owned(), ..machine(1, now) };
        ledger.clone().admit("next", next, limits, PAUSE_SECONDS).is_ok()
    };
    let day = CLUSTER_FAILURE_SECONDS;
    for (link_key, expected) in [(None, [false, false, false]), (Some("key"), [false, true, true])] {
        let mut ledger = fail_three_times(link_key);
        assert_eq!([admits(&ledger, "shop", 1), admits(&ledger, "other", 1), admits(&ledger, "shop", day)], expected);
        let check = Machine { cluster: "check".to_owned(), is_check: true, ..machine(1, 0) };
        ledger.admit("check", check, limits, PAUSE_SECONDS).unwrap();
        ledger.record_join("check");
        assert!(admits(&ledger, "shop", 1));
    }
}

#[test]
fn a_list_proves_a_loss_only_if_it_cannot_be_stale() {
    use VmState::{Off, Running};
    let start = Instant::now();
    let is_lost = |lists: &[(u64, Option<VmState>)], machine: &Machine| {
        let mut sighting = None;
        for (second, state) in lists {
            sighting = Some(Sighting::after(sighting, *state, start + Duration::from_secs(*second)));
        }
        sighting.unwrap().loss(machine, Duration::from_secs(180)).is_some()
    };
    let new = machine(1, 0);
    let enrolled = Machine { link_key: Some("key".to_owned()), ..new.clone() };
    assert!(!is_lost(&[(0, None), (179, None)], &new));
    assert!(is_lost(&[(0, None), (180, None)], &new));
    assert!(!is_lost(&[(0, None), (100, Some(Running)), (180, None)], &new));
    assert!(!is_lost(&[(0, None), (9999, None)], &enrolled));
    assert!(!is_lost(&[(0, Some(Off)), (179, Some(Off))], &enrolled));
    assert!(is_lost(&[(0, Some(Off)), (180, Some(Off))], &new));
    assert!(is_lost(&[(0, Some(Running)), (15, Some(Off))], &enrolled));
}

#[test]
fn only_this_servers_vms_without_a_record_are_strays() {
    let mut ledger = Ledger::default();
    ledger.server_id = "ours".to_owned();
    ledger.machines.extend([("known".to_owned(), created(1, 0)), ("pending".to_owned(), machine(1, 0))]);
    let listed = [
        ("1", "ours", "renamed"),
        ("2", "ours", "known"),
        ("3", "ours", "pending"),
        ("4", "ours", "unknown"),
        ("5", "theirs", "unknown"),
    ];
    let vms = listed.map(|(id, server, machine)| Vm {
        id: id.to_owned(),
        server: server.to_owned(),
        machine: machine.to_owned(),
        machine_type: "small".to_owned(),
        state: VmState::Running,
    });
    assert_eq!(Vec::from_iter(ledger.strays(&vms).iter().map(|vm| &*vm.id)), ["2", "4"]);
    ledger.adopt(&vms, SIGHTING_SECONDS);
    assert!(ledger.machines.values().all(|machine| machine.seen_at == SIGHTING_SECONDS));
    assert_eq!(Vec::from_iter(ledger.machines.values().map(|machine| machine.vm.as_deref())), [Some("1"), Some("3")]);
}

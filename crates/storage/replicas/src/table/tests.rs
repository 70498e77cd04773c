use super::*;

fn member(phase: Phase) -> Member {
    Member {
        process: String::new(),
        address: String::new(),
        lease_millis: 5000,
        phase,
        shards: Shards::NONE,
        shared_settings: BTreeMap::new(),
        shared_flags: BTreeMap::new(),
        exclusive: None,
    }
}

#[test]
fn a_flag_differs_only_if_both_replicas_report_it() {
    let with = |url: &str| Member { shared_flags: [("--url".into(), url.into())].into(), ..member(Phase::Ready) };
    for (other, expected) in [(with("a"), 0), (with("b"), 1), (member(Phase::Ready), 0)] {
        assert_eq!(with("a").differing_flags(&other).count(), expected);
        assert_eq!(with("a").conflict_with(&other), None);
    }
}

/// Lets every replica rebalance until nothing changes, and checks the invariants of each step.
fn settle(table: &mut Table, pins: &Pins, placement: Placement) {
    for _ in 0..20 {
        let start = table.clone();
        for name in start.members.keys() {
            let before = table.clone();
            table.rebalance(name, pins, placement, true);
            for (other, member) in &before.members {
                let lost = member.shards - table.shards_of(other);
                assert!(other == name || lost.is_empty(), "{name} took shards from {other}");
                assert!(!lost.intersects(pinned_by(pins, other)), "{other} gave away a pinned shard");
            }
            let total: usize = table.members.values().map(|member| member.shards.len()).sum();
            assert_eq!(total + table.unowned().len(), usize::from(Shard::COUNT), "a shard has two owners");
        }
        if *table == start {
            return;
        }
    }
    panic!("the table does not settle: {table:?}");
}

fn table_of(names: &[&str], placement: Placement) -> Table {
    let mut table = Table::default();
    for name in names {
        table.members.insert((*name).to_owned(), member(Phase::Ready));
        settle(&mut table, &Pins::new(), placement);
    }
    table
}

fn counts(table: &Table) -> Vec<usize> {
    table.members.values().map(|member| member.shards.len()).collect()
}

#[test]
fn shards_are_spread_evenly_and_the_leader_stays() {
    let names = ["g", "f", "e", "d", "c", "b", "a"];
    for count in 1..=names.len() {
        let table = table_of(&names[..count], Placement::Spread);
        let counts = counts(&table);
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        assert!(table.unowned().is_empty());
        assert_eq!(table.owner(Shard::ROOT).unwrap().0, "g");
    }
}

#[test]
fn a_shard_returns_to_the_host_of_its_vms() {
    let mut table = table_of(&["a", "b"], Placement::Spread);
    let shard = table.shards_of("a").iter().last().unwrap();
    let mut pins = Pins::from([("a".to_owned(), shard.into()), ("b".to_owned(), shard.into())]);
    settle(&mut table, &pins, Placement::Spread);
    assert_eq!(table.owner(shard).unwrap().0, "a", "the owner has VMs too");
    pins.remove("a");
    settle(&mut table, &pins, Placement::Spread);
    assert_eq!((table.owner(shard).unwrap().0, counts(&table)), ("b", vec![32, 32]));
}

#[test]
fn a_leaving_replica_keeps_only_pinned_shards_and_a_starting_one_gets_none() {
    let mut table = table_of(&["a", "b"], Placement::Spread);
    table.members.insert("c".to_owned(), member(Phase::Starting));
    table.members.get_mut("a").unwrap().phase = Phase::Leaving;
    settle(&mut table, &Pins::from([("a".to_owned(), Shard::ROOT.into())]), Placement::Spread);
    assert_eq!(counts(&table), [1, 63, 0]);
}

#[test]
fn pins_and_drains_move_shards_while_evening_out_waits() {
    let mut table = table_of(&["a"], Placement::Spread);
    table.members.insert("b".to_owned(), member(Phase::Ready));
    let pins = Pins::from([("b".to_owned(), Shard::ROOT.into())]);
    table.rebalance("a", &pins, Placement::Spread, false);
    assert_eq!(counts(&table), [63, 1]);
    table.members.get_mut("a").unwrap().phase = Phase::Leaving;
    table.rebalance("a", &pins, Placement::Spread, false);
    assert_eq!(counts(&table), [0, 64]);
}

#[test]
fn standbys_get_all_shards_or_none() {
    let mut table = table_of(&["b", "a", "c"], Placement::Together);
    assert_eq!(counts(&table), [0, 64, 0]);
    table.members.remove("b");
    settle(&mut table, &Pins::new(), Placement::Together);
    assert_eq!(counts(&table), [64, 0]);
    settle(&mut table, &Pins::from([("c".to_owned(), Shard::ROOT.into())]), Placement::Together);
    assert_eq!(counts(&table), [0, 64]);
}

#[test]
fn rebalancing_settles_for_arbitrary_pins() {
    for seed in 0..200_u32 {
        let mut table = table_of(&["a", "b", "c", "d"], Placement::Spread);
        let pinned = |name: &str| (0..seed % 60).map(|index| Shard::of(&format!("{seed}{name}{index}"))).collect();
        let pins: Pins = ["a", "b", "c"].into_iter().map(|name| (name.to_owned(), pinned(name))).collect();
        settle(&mut table, &pins, Placement::Spread);
        for shard in pins.values().flat_map(|shards| shards.iter()) {
            assert!(pinned_by(&pins, table.owner(shard).unwrap().0).contains(shard), "seed {seed}");
        }
    }
}

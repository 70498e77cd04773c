//! Several servers in one repository, and the plan of a restore.

use super::*;

const OLD: &str = "0000000f";
const NEW: &str = "00000001";

async fn restore_from(old: &Server) -> Predecessor {
    let known_generation = Some(old.repository.generation(old.id).await.unwrap());
    Predecessor { server: old.id.to_owned(), restored_at: Timestamp::now(), known_generation }
}

async fn replace(old: &Server, new: &Server) {
    let predecessor = restore_from(old).await;
    for _ in 0..2 {
        assert_eq!(new.repository.check_lineage(new.id, Some(predecessor.clone())).await.unwrap(), None);
    }
}

#[tokio::test]
async fn a_replaced_server_that_keeps_writing_wins_no_restore_until_it_is_promoted() {
    let directory = tempfile::tempdir().unwrap();
    let old = Server::new(OLD, directory.path()).await;
    let new = Server::new(NEW, directory.path()).await;
    let repository = &new.repository;
    old.write(0, b"first").await;
    let first_backup = old.back_up().await;
    let mut old_follower = old.follow().await;
    let first_moment = advance(&mut old_follower).await.moment;
    let before_restore = Timestamp::now();
    // The time of a restore is recorded in milliseconds.
    tokio::time::sleep(Duration::from_millis(2)).await;

    replace(&old, &new).await;
    let plan = repository.plan_restore().await.unwrap();
    assert_eq!(plan.id, first_moment);
    assert!(plan.outdated_because.unwrap().contains("has no backup"));
    assert_error(repository.moment_at(Timestamp::now()).await, "the server was restored at");

    new.write(0, b"moved").await;
    let new_backup = new.back_up().await;
    let new_moment = advance(&mut new.follow().await).await.moment;
    old.write(0, b"stale").await;
    let stale_backup = old.back_up().await;
    old.write(0, b"STALE").await;
    let stale_moment = advance(&mut old_follower).await.moment;

    assert_eq!(repository.check_lineage(OLD, None).await.unwrap().as_deref(), Some(NEW));
    assert_eq!(Vec::from_iter(repository.replaced_servers().await.unwrap()), [OLD]);
    let plan = repository.plan_restore().await.unwrap();
    assert_eq!((&plan.id, &plan.outdated_because), (&new_moment, &None));
    assert_eq!(plan.complete_backup.as_ref(), Some(&new_backup.id));
    assert_eq!(new.restore(LATEST).await, b"moved");
    for (time, expected) in [(Timestamp::now(), &new_moment), (before_restore, &first_moment)] {
        assert_eq!(repository.moment_at(time).await.unwrap(), *expected);
        assert_eq!(repository.own_moment_at(NEW, time).await.unwrap(), *expected);
    }
    assert_eq!(ids(&repository.own_backups(NEW).await.unwrap()), [&first_backup.id, &new_backup.id]);
    assert_error(repository.expire(&new_backup.id).await, "newest complete backup");
    repository.prune(NEW, keep_only_last(), BTreeSet::new()).await.unwrap();
    assert_eq!(ids(&repository.list().await.unwrap().backups), [&first_backup.id, &new_backup.id, &stale_backup.id]);

    assert_eq!(repository.promote(OLD).await.unwrap().as_deref(), Some(NEW));
    assert_eq!(repository.promote(OLD).await.unwrap(), None);
    let predecessor = Predecessor { server: OLD.to_owned(), restored_at: before_restore, known_generation: Some(0) };
    assert_eq!(repository.check_lineage(NEW, Some(predecessor)).await.unwrap().as_deref(), Some(OLD));
    assert_eq!(repository.plan_restore().await.unwrap().id, stale_moment);
    assert_eq!(ids(&repository.own_backups(OLD).await.unwrap()), [&first_backup.id, &stale_backup.id]);
}

#[tokio::test]
async fn a_restored_host_that_starts_after_a_later_one_replaces_it_only_when_promoted() {
    const LATE: &str = "00000002";
    const NEXT: &str = "00000003";
    let directory = tempfile::tempdir().unwrap();
    let old = Server::new(OLD, directory.path()).await;
    let new = Server::new(NEW, directory.path()).await;
    let repository = &new.repository;
    old.back_up().await;
    let forgotten = restore_from(&old).await;
    replace(&old, &new).await;
    let backup = new.back_up().await;

    for _ in 0..2 {
        assert_eq!(repository.check_lineage(LATE, Some(forgotten.clone())).await.unwrap().as_deref(), Some(NEW));
    }
    assert_eq!(repository.check_lineage(NEW, None).await.unwrap(), None);
    let plan = repository.plan_restore().await.unwrap();
    assert_eq!((plan.id, plan.outdated_because), (backup.id, None));
    assert_eq!(repository.promote(LATE).await.unwrap().as_deref(), Some(NEW));

    // A new restore from the first server's backup still replaces the current one.
    replace(&old, &Server::new(NEXT, directory.path()).await).await;
    assert_eq!(repository.check_lineage(LATE, None).await.unwrap().as_deref(), Some(NEXT));
}

#[tokio::test]
async fn a_host_that_is_restored_from_a_file_replaces_only_the_server_that_wrote_it() {
    const LATE: &str = "00000002";
    const NEXT: &str = "00000003";
    let directory = tempfile::tempdir().unwrap();
    let old = Server::new(OLD, directory.path()).await;
    let repository = &old.repository;
    let file_of =
        |server: &str| Predecessor { server: server.to_owned(), restored_at: Timestamp::now(), known_generation: None };
    old.back_up().await;
    let forgotten = file_of(OLD);
    assert_eq!(repository.check_lineage(NEW, Some(file_of(OLD))).await.unwrap(), None);
    assert_eq!(repository.check_lineage(LATE, Some(forgotten)).await.unwrap().as_deref(), Some(NEW));
    assert_eq!(repository.check_lineage(NEW, None).await.unwrap(), None);

    assert_eq!(repository.check_lineage(NEXT, Some(file_of(NEW))).await.unwrap(), None);
    assert_eq!(repository.promote(LATE).await.unwrap().as_deref(), Some(NEXT));
}

#[tokio::test]
async fn unrelated_servers_need_a_choice_and_only_earlier_backups_can_be_a_predecessors() {
    let directory = tempfile::tempdir().unwrap();
    let old = Server::new(OLD, directory.path()).await;
    let mut new = Server::new(NEW, directory.path()).await;
    assert_error(new.repository.plan_restore().await, "has no backups");
    let mut backups = Vec::new();
    for server in [&old, &new, &old] {
        server.write(0, b"row").await;
        backups.push(server.back_up().await);
    }
    let choices =
        format!("server {NEW} has `--backup {}`; server {OLD} has `--backup {}`", backups[1].id, backups[2].id);
    assert_error(new.repository.plan_restore().await, &choices);
    assert_error(new.repository.moment_at(Timestamp::now()).await, "2 unrelated servers");
    assert_eq!(new.repository.check_lineage(NEW, None).await.unwrap(), None);
    assert_eq!(new.repository.own_backups(NEW).await.unwrap(), backups[..2]);

    // A server with another key is no candidate.
    new.repository = open(directory.path(), new.state.path(), &[2]);
    assert_error(new.repository.plan_restore().await, "is encrypted with the key");
    let own = new.back_up().await;
    assert_eq!(new.repository.plan_restore().await.unwrap().id, own.id);
}

#[tokio::test]
async fn a_plan_is_outdated_if_later_moments_have_an_unknown_key_or_a_gap() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::new(OLD, directory.path()).await;
    server.write(0, b"old key").await;
    let old_moment = advance(&mut server.follow().await).await.moment;
    let with_old_key = server.repository.clone();
    server.repository = open(directory.path(), server.state.path(), &[1, 2]);
    let mut follower = server.follow().await;
    let mut moments = Vec::new();
    for content in [b"1", b"2", b"3"] {
        server.write(0, content).await;
        moments.push(advance(&mut follower).await.moment);
    }
    let plan = with_old_key.plan_restore().await.unwrap();
    assert_eq!(plan.id, old_moment);
    assert!(plan.outdated_because.unwrap().contains("is encrypted with the key"));
    assert_eq!(server.repository.plan_restore().await.unwrap().outdated_because, None);

    let mut objects = fs::read_dir(directory.path().join("moments")).unwrap().map(|entry| entry.unwrap());
    let middle = objects.find(|entry| entry.file_name().to_string_lossy().starts_with(&moments[1])).unwrap();
    fs::remove_file(middle.path()).unwrap();
    let plan = server.repository.plan_restore().await.unwrap();
    assert!((&moments[0]..&moments[1]).contains(&&plan.id), "{plan:?}");
    assert!(plan.outdated_because.unwrap().contains("a moment before it is missing"));
}

#[tokio::test]
async fn a_restored_server_has_the_list_of_deleted_clusters_but_not_the_status() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new("0000000a", directory.path()).await;
    let keys = ["backups/deleted/team", "backups/status"];
    let ops = Vec::from(keys.map(|key| Op::Put { key: key.into(), value: "[]".into() }));
    server.source.store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
    let mut follower = server.follow().await;
    let moment = advance(&mut follower).await.moment;

    let mut reader = server.repository.read(&moment, |_| true).await.unwrap();
    let target = tempfile::tempdir().unwrap();
    let target_disk = disk(target.path());
    let restored = Arc::new(Memory::default());
    let store = restored.clone();
    blocking(move || crate::server::restore(&mut reader, &*store, &target_disk, &[])).await.unwrap();
    assert!(restored.get(keys[0].as_bytes(), None).await.unwrap().is_some());
    assert!(restored.get(keys[1].as_bytes(), None).await.unwrap().is_none());
}

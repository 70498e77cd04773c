//! The plan of a restore and the retention, after the repository has lost objects.

use super::*;
use stored_files::Inventory;

const SERVER: &str = "0000000a";

fn objects(repository: &Path, directory: &str) -> BTreeSet<PathBuf> {
    fs::read_dir(repository.join(directory)).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn object_of(repository: &Path, directory: &str, start: &str) -> PathBuf {
    let is_wanted = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(start);
    objects(repository, directory).into_iter().find(is_wanted).unwrap()
}

fn new_pack(repository: &Path, earlier: &BTreeSet<PathBuf>) -> PathBuf {
    objects(repository, "packs").difference(earlier).next().unwrap().clone()
}

fn without_window() -> Retention {
    Retention { window: Some(Duration::ZERO), ..keep_only_last() }
}

#[tokio::test]
async fn a_lost_or_truncated_object_makes_the_plan_outdated_and_the_good_backup_stays() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let server = Server::new(SERVER, root).await;
    server.write(0, b"old rows").await;
    let good = server.back_up().await.id;
    let earlier_packs = objects(root, "packs");
    server.write(0, b"new rows").await;
    let newest = server.back_up().await.id;

    let pack = new_pack(root, &earlier_packs);
    let catalogs = ["entries", "files"].map(|content| object_of(root, "catalogs", &format!("{newest}.{content}")));
    for object in catalogs.iter().chain([&pack]) {
        assert_eq!(server.repository.plan_restore().await.unwrap().id, newest);
        let content = fs::read(object).unwrap();
        fs::write(object, &content[..10]).unwrap();
        // The second handle has read nothing yet.
        for repository in [server.repository.clone(), open(root, server.state.path(), &[1])] {
            let survey = repository.survey().await.unwrap();
            let plan = survey.plan().unwrap();
            assert_eq!((&plan.id, plan.is_last_damaged), (&good, true), "{}", object.display());
            assert_eq!(Vec::from_iter(survey.damaged.keys()), [&newest]);
        }
        fs::write(object, content).unwrap();
    }

    fs::remove_file(pack).unwrap();
    assert_eq!(server.repository.plan_partial_restore().await.unwrap().id, newest);
    assert!(server.repository.prune(SERVER, keep_only_last(), BTreeSet::new()).await.unwrap().expired.is_empty());
    assert_error(server.repository.expire(&good).await, "newest complete backup");
    assert_eq!(server.restore(&good).await, b"old rows");

    // The next backup uploads the lost chunks.
    let repaired = server.back_up().await.id;
    let plan = server.repository.plan_restore().await.unwrap();
    assert_eq!((plan.id, plan.outdated_because), (repaired, None));
    let pruned = server.repository.prune(SERVER, keep_only_last(), BTreeSet::new()).await.unwrap();
    assert_eq!(pruned.expired, [good, newest]);
}

#[tokio::test]
async fn a_damaged_timeline_does_not_expire_the_one_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let server = Server::new(SERVER, root).await;
    server.write(0, b"old rows").await;
    let good = advance(&mut server.follow().await).await.moment;
    let earlier_packs = objects(root, "packs");
    server.write(0, b"new rows").await;
    let newest = advance(&mut server.follow().await).await.moment;
    let plan = server.repository.plan_restore().await.unwrap();
    assert_eq!(plan.id, newest);
    assert!(matches!(&plan.gaps[..], [gap] if Some(gap.from) == exact_time_of(&good)), "{plan:?}");

    let pack = new_pack(root, &earlier_packs);
    let hidden = root.join("hidden");
    fs::rename(&pack, &hidden).unwrap();
    assert_error(server.repository.check_moment(&newest).await, "is missing, in the checkpoint");
    assert!(server.repository.prune(SERVER, without_window(), BTreeSet::new()).await.unwrap().expired.is_empty());
    assert_eq!(server.repository.plan_restore().await.unwrap().id, good);
    assert_eq!(server.restore(&good).await, b"old rows");

    fs::rename(hidden, pack).unwrap();
    assert_eq!(server.repository.prune(SERVER, without_window(), BTreeSet::new()).await.unwrap().expired.len(), 1);
    fs::write(object_of(root, "moments", &newest), "short").unwrap();
    assert_error(server.repository.check_moment(&newest).await, "is missing or has another size");
}

#[tokio::test]
async fn a_timeline_that_starts_without_a_volume_lacks_it_and_expires_no_complete_one() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::with_volumes(SERVER, directory.path(), |state, store| {
        volumes(state, 0).with_inventory(Inventory::new(store, state, |_, _| Ok(Vec::new())))
    });
    let server = server.await;
    server.write(0, b"all rows").await;
    server.source.volumes.inventory().record_images("a", &["v"]).await.unwrap();
    let good = advance(&mut server.follow().await).await.moment;
    assert_eq!(server.repository.survey().await.unwrap().summary().problem, None);

    fs::remove_file(server.volume()).unwrap();
    let newest = advance(&mut server.follow().await).await.moment;
    assert_eq!(server.repository.plan_restore().await.unwrap().omissions, [VOLUME]);
    let reader = server.repository.read(&newest, |_| true).await.unwrap();
    assert!(matches!(&reader.info().omissions[..], [omission] if omission.path == VOLUME));
    server.repository.prune(SERVER, without_window(), BTreeSet::new()).await.unwrap();
    assert_eq!(server.restore(&good).await, b"all rows");
}

#[tokio::test]
async fn a_survey_uses_only_the_keys_of_its_handle() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new(SERVER, directory.path()).await;
    server.back_up().await;
    server.repository.plan_restore().await.unwrap();
    let with_other_key = server.repository.clone().with_keys(vec![Key::new(&[2; 32])]);
    assert_error(with_other_key.plan_restore().await, "is encrypted with the key");
}

#[tokio::test]
async fn the_successors_of_a_backup_include_a_last_one_that_cannot_be_read() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let server = Server::new(SERVER, root).await;
    let mut backups = Vec::new();
    for rows in [b"restored", b"readable", b"unusable"] {
        server.write(0, rows).await;
        backups.push(server.back_up().await.id);
    }
    fs::write(object_of(root, "backups", &backups[2]), "short").unwrap();
    let repository = open(root, server.state.path(), &[1]);
    let successors = repository.last_successors(SERVER, &backups[0]).await.unwrap();
    assert_eq!(Vec::from_iter(successors), backups[1..]);
    assert!(repository.read(&backups[2], |_| false).await.is_err());

    let newest = server.back_up().await.id;
    assert_eq!(repository.last_successors(SERVER, &backups[0]).await.unwrap(), BTreeSet::from([newest]));
}

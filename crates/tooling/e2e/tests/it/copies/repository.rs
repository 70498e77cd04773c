//! The conformance suite of a backup repository, for a directory and for a real S3 server.

mod continuous;
mod fixture;

use anyhow::{Context, Result, ensure};
use backup::repository::{BackupInfo, LATEST, Retention};
use e2e::{S3Server, WAIT_TIMEOUT, until};
use fixture::{Fixture, SERVER, Storage, random_bytes};
use std::collections::BTreeSet;
use std::fs::File;
use std::time::{Duration, SystemTime};
use store::{Op, Store, Txn};
use vault::Key;

const MIB: usize = 1 << 20;
const VOLUME: &str = "clusters/a/volumes/v.img";
const OTHER_VOLUME: &str = "clusters/b/volumes/v.img";

#[test]
fn a_directory_conforms() -> Result<()> {
    conforms(&Storage::Directory(tempfile::tempdir()?))
}

#[test]
fn every_moment_restores_what_the_server_held() -> Result<()> {
    continuous::every_moment_restores_what_the_server_held(Fixture::new(
        &Storage::Directory(tempfile::tempdir()?),
        "all",
    )?)
}

#[test]
fn a_moment_has_the_writes_of_a_node_that_ran_between_two_rounds() -> Result<()> {
    let storage = Storage::Directory(tempfile::tempdir()?);
    continuous::a_moment_has_the_writes_of_a_node_that_ran_between_two_rounds(Fixture::new(&storage, "brief")?)
}

#[test]
fn a_backup_omits_the_volumes_of_a_cluster_that_is_restored_in_place_meanwhile() -> Result<()> {
    let storage = Storage::Directory(tempfile::tempdir()?);
    let fixture = Fixture::new(&storage, "restored")?;
    [VOLUME, OTHER_VOLUME].iter().try_for_each(|path| fixture.write(path, 0, b"row"))?;
    let backup = fixture.start_and_pause_at(VOLUME)?;
    let ops = vec![Op::Put { key: "tenancy/lc/b/restored".into(), value: "null".into() }];
    fixture.block_on(fixture.store.commit(Txn { conditions: Vec::new(), ops }))?;
    let omissions = backup.finish()?.omissions;
    ensure!(omissions.len() == 1 && OTHER_VOLUME.starts_with(&omissions[0].path), "{omissions:?}");

    // The backup that undoes a restore makes no other expire.
    let complete = fixture.back_up()?;
    let temporary =
        fixture.block_on(fixture.repository.create(fixture.source.clone().temporary(Some("app")), SERVER))?;
    fixture.prune(keep_last(1))?;
    assert_eq!(ids(&fixture.list()?.backups), ids([&complete, &temporary]));
    let mut retention = keep_last(1);
    retention.temporary_lifetime = Duration::ZERO;
    fixture.prune(retention)?;
    assert_eq!(ids(&fixture.list()?.backups), ids([&complete]));
    Ok(())
}

#[test]
fn the_lock_and_the_partial_files_of_a_crashed_process_expire() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let root = directory.path().join("crashed");
    let storage = Storage::Directory(directory);
    let fixture = Fixture::new(&storage, "crashed")?;
    fixture.write(VOLUME, 0, b"row")?;
    fixture.back_up()?;
    let (lock, partial) = (format!("locks/exclusive.{:032}", 0), format!("{}#1", fixture.objects("packs")?[0]));
    [&lock, &partial].iter().try_for_each(|path| fixture.put(path, b""))?;
    expect_error(fixture.back_up(), "another process is pruning")?;

    File::open(root.join(lock))?.set_modified(SystemTime::now() - Duration::from_secs(610))?;
    fixture.back_up()?;
    ensure!(!fixture.prune(keep_last(1))?.is_postponed && !root.join(partial).exists());
    ensure!(fixture.objects("locks")?.is_empty() && fixture.restore(LATEST)? == fixture.files()?);
    Ok(())
}

fn conforms(storage: &Storage) -> Result<()> {
    let run = |name, case: fn(Fixture<'_>) -> Result<()>| case(Fixture::new(storage, name)?).context(name);
    run("incremental", only_changed_chunks_are_uploaded)?;
    run("interrupted", an_interrupted_backup_loses_nothing_and_is_resumed)?;
    run("damaged-pack", the_next_backup_repairs_a_damaged_pack)?;
    run("damaged-manifest", pruning_keeps_what_a_damaged_backup_may_need)?;
    run("pruning", pruning_spares_readers_and_other_servers)?;
    run("rotation", a_rotation_starts_afresh_and_a_retired_key_expires)?;
    run("continuous-upload", continuous::the_upload_follows_the_change)?;
    run("continuous-damage", continuous::damage_and_gaps_are_reported_and_not_continued)?;
    run("format", a_newer_format_is_refused_untouched)
}

/// Keeps only the newest `last` backups, and deletes the others at once.
fn keep_last(last: u32) -> Retention {
    let mut retention = Retention::default();
    (retention.last, retention.daily, retention.weekly, retention.grace_period) = (last, 0, 0, Duration::ZERO);
    retention
}

fn ids<'a>(backups: impl IntoIterator<Item = &'a BackupInfo>) -> Vec<String> {
    backups.into_iter().map(|backup| backup.id.clone()).collect()
}

fn expect_error<T>(result: Result<T, impl Into<anyhow::Error>>, expected: &str) -> Result<()> {
    super::expect_error(result.map(|_| String::new()).map_err(Into::into), expected)
}

fn only_changed_chunks_are_uploaded(fixture: Fixture<'_>) -> Result<()> {
    let data = random_bytes(10 * MIB)?;
    // The data starts within a chunk, and a hole follows it.
    fixture.write(VOLUME, 4096, &data)?;
    fixture.write(VOLUME, 24 * MIB - 3, b"end")?;
    fixture.write(OTHER_VOLUME, 4096, &data[..MIB])?;
    fixture.write("clusters/a/logs/pod", 0, &b"a line of a log\n".repeat(3001))?;
    fixture.write("clusters/a/logs/empty", 0, b"")?;
    fixture.write("images/v1/imported/layer", 0, &random_bytes(50_001)?)?;
    let (first, first_files) = (fixture.back_up()?, fixture.files()?);
    let first_bytes = fixture.repository.uploaded_bytes();
    ensure!((10 * MIB..10 * MIB + MIB / 4).contains(&(first_bytes as usize)), "uploaded {first_bytes} bytes");
    assert_eq!((first.summary.entries, first.summary.volumes), (3, 2));

    for block in (0..data.len() / 4096).step_by(100) {
        fixture.write(VOLUME, 4096 * (block + 1), &random_bytes(4096)?)?;
    }
    let second = fixture.back_up()?;
    let second_bytes = fixture.repository.uploaded_bytes() - first_bytes;
    ensure!(second_bytes as usize <= data.len() / 20, "a change of 1 % uploaded {second_bytes} bytes");
    assert_eq!(fixture.list()?.backups, [first.clone(), second]);
    ensure!(fixture.restore(&first.id)? == first_files && fixture.restore(LATEST)? == fixture.files()?);

    let reader = fixture.block_on(fixture.repository.read(LATEST, |path| path.starts_with("clusters/b/")))?;
    assert_eq!(Vec::from_iter(fixture.restore_reader(reader)?.into_keys()), [OTHER_VOLUME]);
    expect_error(fixture.restore("20260101-000000-000-00000000"), "has no backup")?;
    for path in [fixture.objects("backups")?, fixture.objects("catalogs")?].concat() {
        let text = String::from_utf8_lossy(&fixture.get(&path)?).into_owned();
        ensure!(!text.contains("clusters") && !text.contains("hunter2"), "{path} is not encrypted");
    }
    Ok(())
}

fn an_interrupted_backup_loses_nothing_and_is_resumed(fixture: Fixture<'_>) -> Result<()> {
    fixture.write(VOLUME, 0, &random_bytes(MIB)?)?;
    fixture.write(OTHER_VOLUME, 0, &random_bytes(4096)?)?;
    let (first, first_files) = (fixture.back_up()?, fixture.files()?);
    fixture.write(VOLUME, 0, &random_bytes(9 * MIB)?)?;

    let backup = fixture.start_and_pause_at(OTHER_VOLUME)?;
    until("the upload of a pack", WAIT_TIMEOUT, || Ok(fixture.objects("packs")?.len() == 2))?;
    ensure!(fixture.prune(keep_last(1))?.is_postponed, "pruning ran beside a backup");
    backup.interrupt();
    until("the release of the lock", WAIT_TIMEOUT, || Ok(fixture.objects("locks")?.is_empty()))?;
    assert_eq!(ids(&fixture.list()?.backups), ids([&first]));
    ensure!(fixture.restore(LATEST)? == first_files);

    let uploaded_before = fixture.repository.uploaded_bytes();
    let second = fixture.back_up()?;
    ensure!(fixture.repository.uploaded_bytes() - uploaded_before < 2 * MIB as u64, "the upload was not resumed");
    assert_eq!(fixture.verify()?.intact, ids([&first, &second]));
    ensure!(fixture.restore(LATEST)? == fixture.files()?);
    Ok(())
}

fn the_next_backup_repairs_a_damaged_pack(fixture: Fixture<'_>) -> Result<()> {
    fixture.write(VOLUME, 0, &random_bytes(MIB / 4)?)?;
    fixture.write(OTHER_VOLUME, 0, &random_bytes(4096)?)?;
    let (mut backups, files) = (vec![fixture.back_up()?], fixture.files()?);
    let only_pack = || match &fixture.objects("packs")?[..] {
        [pack] => Ok(pack.clone()),
        packs => anyhow::bail!("expected one pack, found {packs:?}"),
    };
    let repair = |backups: &mut Vec<BackupInfo>| {
        backups.push(fixture.back_up()?);
        ensure!(fixture.restore(&backups[0].id)? == files, "the first backup was not repaired");
        fixture.prune(keep_last(100))?;
        let verification = fixture.verify()?;
        assert_eq!((verification.intact, verification.damaged_packs), (ids(&*backups), Vec::new()));
        ensure!(fixture.objects("damaged")?.is_empty());
        Ok(())
    };
    let expect_damage = |backups: &[BackupInfo], files: &[&str]| {
        let damaged = fixture.verify()?.damaged;
        assert_eq!(Vec::from_iter(damaged.iter().map(|backup| backup.id.clone())), ids(backups));
        damaged.iter().for_each(|backup| assert_eq!(backup.files, files));
        expect_error(fixture.restore(LATEST), &format!("a part of {} is missing", files[0]))
    };

    // The second copy of the table replaces the first.
    fixture.flip_byte(&only_pack()?, |_| 40)?;
    ensure!(fixture.restore(LATEST)? == files);
    let verification = fixture.verify()?;
    assert_eq!((verification.intact, verification.damaged_packs), (ids(&backups), vec![only_pack()?]));
    repair(&mut backups)?;

    fixture.flip_byte(&only_pack()?, |length| length / 2)?;
    expect_damage(&backups, &[VOLUME])?;
    repair(&mut backups)?;

    let content = fixture.get(&only_pack()?)?;
    fixture.put(&only_pack()?, &content[..content.len() - 2000])?;
    expect_damage(&backups, &[OTHER_VOLUME])?;
    repair(&mut backups)?;

    fixture.delete(&only_pack()?)?;
    expect_damage(&backups, &[VOLUME, OTHER_VOLUME])?;
    repair(&mut backups)
}

fn pruning_keeps_what_a_damaged_backup_may_need(fixture: Fixture<'_>) -> Result<()> {
    let mut backups = Vec::new();
    for _ in 0..4 {
        fixture.write(VOLUME, 0, &random_bytes(MIB / 8)?)?;
        backups.push((fixture.back_up()?.id, fixture.files()?));
    }
    let id = |number: usize| backups[number].0.clone();
    let manifest = fixture.objects("backups")?.pop().context("no manifest")?;
    fixture.flip_byte(&manifest, |length| length / 2)?;
    let damaged = fixture.verify()?.damaged;
    ensure!(matches!(&damaged[..], [backup] if backup.id == id(3) && backup.reason.is_some()), "{damaged:?}");
    let listing = fixture.list()?;
    assert_eq!((ids(&listing.backups), &listing.unreadable[0].id), (vec![id(0), id(1), id(2)], &id(3)));
    ensure!(fixture.restore(LATEST)? == backups[2].1);
    assert_eq!(fixture.prune(keep_last(2))?.deleted, [id(0)]);
    assert_eq!(fixture.objects("packs")?.len(), 3);

    let catalog = format!("catalogs/{}.files.0", id(3));
    fixture.flip_byte(&catalog, |length| length / 2)?;
    let pruned = fixture.prune(keep_last(1))?;
    assert_eq!((pruned.expired, pruned.deleted, pruned.blocked_by), (vec![id(1)], Vec::new(), vec![id(3)]));
    assert_eq!(fixture.objects("packs")?.len(), 3);

    [manifest, catalog].iter().try_for_each(|path| fixture.flip_byte(path, |length| length / 2))?;
    ensure!(fixture.restore(&id(3))? == backups[3].1, "pruning deleted a part of the damaged backup");
    assert_eq!(fixture.prune(keep_last(1))?.deleted, [id(1), id(2)]);
    Ok(())
}

fn pruning_spares_readers_and_other_servers(fixture: Fixture<'_>) -> Result<()> {
    fixture.write(OTHER_VOLUME, 0, &random_bytes(4096)?)?;
    let foreign = fixture.block_on(fixture.repository.create(fixture.source.clone(), "0000000b"))?;
    let foreign_files = fixture.files()?;
    fixture.write(VOLUME, 0, &random_bytes(MIB)?)?;
    fixture.write(VOLUME, 2 * MIB, &random_bytes(MIB / 8)?)?;
    let (first, first_files) = (fixture.back_up()?, fixture.files()?);
    fixture.write(VOLUME, 0, &random_bytes(MIB)?)?;
    let second = fixture.back_up()?;
    fixture.put("packs/notes.txt", b"not a pack")?;

    let read_only = fixture.repository.clone().read_only();
    let objects = fixture.objects("")?;
    expect_error(fixture.block_on(read_only.create(fixture.source.clone(), SERVER)), "only for reading")?;
    expect_error(fixture.block_on(read_only.prune(SERVER, keep_last(1), BTreeSet::new())), "only for reading")?;
    assert_eq!(fixture.block_on(read_only.verify())?.intact.len(), 3);
    assert_eq!(fixture.objects("")?, objects);

    // A backup that expires remains readable for the grace period.
    let (reader, mut retention) = (fixture.block_on(read_only.read(&first.id, |_| true))?, keep_last(1));
    retention.grace_period = Duration::from_secs(3600);
    let pruned = fixture.prune(retention)?;
    assert_eq!((pruned.expired, pruned.deleted), (ids([&first]), Vec::new()));
    assert_eq!(ids(&fixture.list()?.backups), ids([&foreign, &second]));
    ensure!(fixture.restore_reader(reader)? == first_files);

    // The end of the volume moves to a new pack after the reader has built its index.
    let reader = fixture.block_on(read_only.read(LATEST, |_| true))?;
    let prune = || fixture.prune(keep_last(1)).map(|pruned| assert_eq!(pruned.deleted, ids([&first])));
    ensure!(fixture.restore_reader(fixture.read_first_data_and_then(reader, prune)?)? == fixture.files()?);
    let pack_bytes = fixture.verify()?.pack_bytes as usize;
    ensure!(pack_bytes < MIB + MIB / 4, "{pack_bytes} bytes remain");
    ensure!(fixture.restore(&foreign.id)? == foreign_files);

    expect_error(fixture.block_on(fixture.repository.expire(&second.id)), "newest complete backup")?;
    fixture.block_on(fixture.repository.expire(&foreign.id))?;
    assert_eq!(fixture.prune(keep_last(1))?.deleted, ids([&foreign]));
    assert_eq!([fixture.objects("catalogs")?.len(), fixture.objects("expired")?.len()], [2, 0]);
    assert_eq!(fixture.get("packs/notes.txt")?, b"not a pack");
    Ok(())
}

fn a_rotation_starts_afresh_and_a_retired_key_expires(mut fixture: Fixture<'_>) -> Result<()> {
    fixture.write(VOLUME, 0, &random_bytes(MIB / 8)?)?;
    let (old_key, new_key) = (Key::new(&[1; 32]), Key::new(&[2; 32]));
    fixture.use_keys(vec![old_key.clone()])?;
    let old = fixture.back_up()?;
    fixture.use_keys(vec![old_key, new_key.clone()])?;
    let new = fixture.back_up()?;
    assert_eq!(fixture.verify()?.intact, ids([&old, &new]));

    fixture.use_keys(vec![new_key.clone()])?;
    expect_error(fixture.restore(&old.id), &format!("encrypted with the key {}", old.key_id))?;
    assert_eq!(fixture.verify()?.skipped[0].id, old.id);
    assert_eq!(fixture.prune(keep_last(2))?.deleted, [""; 0]);
    assert_eq!(fixture.prune(keep_last(1))?.deleted, ids([&old]));
    ensure!(fixture.objects("packs")?.iter().all(|pack| pack.contains(&new_key.id())));
    ensure!(fixture.restore(LATEST)? == fixture.files()?);
    Ok(())
}

fn a_newer_format_is_refused_untouched(fixture: Fixture<'_>) -> Result<()> {
    let backups = [fixture.back_up()?, fixture.back_up()?];
    fixture.put("format/2", b"newer")?;
    let (objects, expected) = (fixture.objects("")?, "has format version 2, which needs a newer release");
    expect_error(fixture.back_up(), expected)?;
    expect_error(fixture.prune(keep_last(1)), expected)?;
    expect_error(fixture.verify(), expected)?;
    expect_error(fixture.restore(&backups[0].id), expected)?;
    assert_eq!(fixture.objects("")?, objects);
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn an_s3_server_conforms() -> Result<()> {
        conforms(&Storage::S3(S3Server::start()?))
    }
}

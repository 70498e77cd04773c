//! The cases of a continuous backup. Each moment is compared with the files and the store at its time.

use super::fixture::{Files, Fixture, SERVER, random_bytes};
use super::{MIB, OTHER_VOLUME, VOLUME, expect_error};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use backup::archive::{Record, RecordSource};
use backup::repository::{Follower, Retention, Source, exact_time_of};
use backup::volumes::Attachments;
use compute_api::changes::{self, ALIGNMENT_BYTES, ChangeRequest, Changes};
use e2e::{WAIT_TIMEOUT, until};
use jiff::Timestamp;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, Op, RangeOptions, Store, Txn};

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// The attached volumes. The real nodes have their own tests; this one can lose its marks at any step.
#[derive(Default)]
struct Node(Mutex<BTreeMap<PathBuf, Attached>>);

struct Attached {
    file: File,
    mark: String,
    written: Vec<Range<u64>>,
}

#[async_trait]
impl Attachments for Node {
    async fn track_writes(&self, _: &str, _: &[PathBuf]) -> io::Result<()> {
        Ok(())
    }

    async fn copy_writes(&self, _: &str, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
        Ok(copies.iter().map(|(path, _)| path.clone()).collect())
    }

    async fn take_changes(&self, _: &str, requests: &[ChangeRequest], _: u64) -> io::Result<Vec<(PathBuf, Changes)>> {
        let mut answers = Vec::new();
        for request in requests {
            let mut disks = self.0.lock();
            let Some(disk) = disks.get_mut(&request.file) else { continue };
            let ranges = changes::merge(std::mem::take(&mut disk.written));
            for range in &ranges {
                let mut block = vec![0; (range.end - range.start) as usize];
                let length = disk.file.read_at(&mut block, range.start)?;
                request.copy.write_all_at(&block[..length], range.start)?;
            }
            let is_known = request.since.as_ref() == Some(&disk.mark);
            disk.mark.clone_from(&request.next);
            answers.push((request.file.clone(), if is_known { Changes::Copied(ranges) } else { Changes::Unknown }));
        }
        Ok(answers)
    }

    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

struct Server<'a> {
    fixture: Fixture<'a>,
    node: Arc<Node>,
    source: Source,
    follower: Follower,
    /// The content of each moment that had no delay.
    moments: BTreeMap<String, (Files, Entries)>,
}

impl<'a> Server<'a> {
    fn start(fixture: Fixture<'a>) -> Result<Self> {
        let node = Arc::new(Node::default());
        let source = fixture.source_with(node.clone());
        let follower = fixture.block_on(fixture.repository.start_timeline(source.clone(), SERVER))?;
        Ok(Self { fixture, node, source, follower, moments: BTreeMap::new() })
    }

    fn restart(&mut self) -> Result<()> {
        let continued = self.fixture.repository.continue_timeline(self.source.clone(), SERVER, BTreeSet::new());
        self.follower = self.fixture.block_on(continued)?.context("there is no timeline to continue")?;
        Ok(())
    }

    fn attach(&self, path: &str) -> Result<()> {
        let path = self.fixture.path(path);
        let file = File::options().read(true).write(true).open(&path)?;
        file.lock()?;
        let mark = changes::stamp(&file.metadata()?);
        self.node.0.lock().insert(path, Attached { file, mark, written: Vec::new() });
        Ok(())
    }

    fn detach(&self, path: &str) -> Result<bool> {
        let attached = self.node.0.lock().remove(&self.fixture.path(path));
        attached.as_ref().map_or(Ok(()), |attached| attached.file.unlock())?;
        Ok(attached.is_some())
    }

    fn write(&self, path: &str, offset: usize, bytes: &[u8]) -> Result<()> {
        // File times advance in steps of a few milliseconds.
        std::thread::sleep(Duration::from_millis(20));
        self.fixture.write(path, offset, bytes)?;
        if let Some(disk) = self.node.0.lock().get_mut(&self.fixture.path(path)) {
            let start = offset as u64 / ALIGNMENT_BYTES * ALIGNMENT_BYTES;
            disk.written.push(start..((offset + bytes.len()) as u64).next_multiple_of(ALIGNMENT_BYTES));
        }
        Ok(())
    }

    fn commit(&self, op: Op) -> Result<()> {
        Ok(self.fixture.block_on(self.fixture.store.commit(Txn { conditions: Vec::new(), ops: vec![op] })).map(drop)?)
    }

    /// Runs rounds until a moment has everything, and returns its ID.
    fn catch_up(&mut self) -> Result<String> {
        self.catch_up_with(&["a".to_owned(), "b".to_owned()])
    }

    /// Like [`Self::catch_up`], and requests a check of only `clusters`.
    fn catch_up_with(&mut self, clusters: &[String]) -> Result<String> {
        let mut moment = String::new();
        until("a moment without delays", WAIT_TIMEOUT, || {
            let round = self.follower.advance(Timestamp::now(), clusters.to_vec());
            let progress = self.fixture.block_on(round).map_err(|failure| failure.error)?;
            moment = progress.moment;
            Ok(progress.delays.is_empty())
        })?;
        let entries =
            self.fixture.block_on(self.fixture.store.range(&KeyRange::prefix(""), RangeOptions::default()))?;
        let entries = entries.entries.iter().map(|entry| (entry.key.to_vec(), entry.value.to_vec())).collect();
        self.moments.insert(moment.clone(), (self.fixture.files()?, entries));
        Ok(moment)
    }

    fn check(&self, moment: &str) -> Result<()> {
        let (files, entries) = &self.moments[moment];
        let mut restored = self.fixture.restore(moment)?;
        // The moment after a deletion removes the file.
        restored.retain(|path, _| files.contains_key(path) || path != OTHER_VOLUME);
        ensure!(restored == *files, "the files of {moment} differ");
        let mut reader = self.fixture.block_on(self.fixture.repository.read(moment, |_| false))?;
        let mut restored = Entries::new();
        while let Some(Record::Entry(entry)) = reader.next_record()? {
            restored.insert(entry.key.to_vec(), entry.value.to_vec());
        }
        ensure!(restored == *entries, "the store of {moment} differs");
        Ok(())
    }

    fn checkpoint(&self, moment: &str) -> Result<()> {
        Ok(self.fixture.block_on(self.fixture.repository.create_checkpoint(moment)).map(drop)?)
    }
}

pub(super) fn every_moment_restores_what_the_server_held(fixture: Fixture<'_>) -> Result<()> {
    const BLOCK: usize = 4096;
    let seed = test_support::seed();
    eprintln!("the seed is {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    fixture.write(VOLUME, 0, &random_bytes(17 * BLOCK)?)?;
    let mut server = Server::start(fixture)?;
    server.attach(VOLUME)?;
    let mut moment = server.catch_up()?;
    for step in 0..30 {
        let volume = if random.random_ratio(2, 3) { VOLUME } else { OTHER_VOLUME };
        let offset = random.random_range(0..32) * BLOCK;
        let length = random.random_range(1..9) * BLOCK;
        // Few different contents make blocks return to an earlier one.
        server.write(volume, offset, &vec![random.random_range(0..3); length])?;
        let key = format!("key{}", random.random_range(0..4)).into();
        server.commit(if random.random() {
            Op::Put { key, value: step.to_string().into() }
        } else {
            Op::Delete { key }
        })?;
        match step % 10 {
            1 | 6 if !server.detach(volume)? => server.attach(volume)?,
            2 => server.node.0.lock().values_mut().for_each(|disk| disk.mark.clear()),
            3 | 8 => server.checkpoint(&moment)?,
            4 | 9 => {
                server.write("clusters/a/logs/pod/main.log", 0, &random_bytes(length + 1)?)?;
                server.restart()?;
            }
            7 if volume == OTHER_VOLUME => {
                server.detach(volume)?;
                fs::remove_file(server.fixture.path(volume))?;
            }
            _ => {}
        }
        moment = server.catch_up()?;
    }
    server.moments.keys().try_for_each(|moment| server.check(moment))?;
    let repository = &server.fixture.repository;
    assert_eq!(server.fixture.block_on(repository.moment_at(exact_time_of(&moment).context("no time")?))?, moment);
    let verification = server.fixture.verify()?;
    let listed = server.fixture.block_on(repository.moments())?;
    ensure!(verification.damaged.is_empty() && verification.intact_moments == listed.len() as u64, "{verification:?}");
    ensure!(server.fixture.list()?.backups.is_empty(), "a checkpoint is listed as a backup");

    // Pruning leaves the last checkpoint and the moments after it.
    let retention = Retention { window: Some(Duration::ZERO), grace_period: Duration::ZERO, ..Retention::default() };
    server.fixture.prune(retention)?;
    // A run deletes only the checkpoints that had expired by the second in which it took the lock.
    server.fixture.prune(retention)?;
    let remaining = server.fixture.block_on(repository.moments())?;
    ensure!(remaining.len() < listed.len() && remaining.contains(&moment), "{remaining:?}");
    assert_eq!(server.fixture.objects("moments")?.len(), remaining.len());
    assert_eq!(server.fixture.objects("backups")?.len(), 1);
    remaining.iter().filter(|id| server.moments.contains_key(*id)).try_for_each(|id| server.check(id))?;
    let first_time = exact_time_of(&listed[0]).context("no time")?;
    expect_error(server.fixture.block_on(repository.moment_at(first_time)), "starts at")
}

pub(super) fn a_moment_has_the_writes_of_a_node_that_ran_between_two_rounds(fixture: Fixture<'_>) -> Result<()> {
    const NODE_KEY: &str = "r/core/nodes/a/_/brief";
    fixture.write(VOLUME, 0, b"old")?;
    let mut server = Server::start(fixture)?;
    server.catch_up_with(&[])?;
    server.commit(Op::Put { key: NODE_KEY.into(), value: "null".into() })?;
    server.write(VOLUME, 0, b"new")?;
    server.commit(Op::Delete { key: NODE_KEY.into() })?;
    let moment = server.catch_up_with(&[])?;
    server.check(&moment)
}

pub(super) fn the_upload_follows_the_change(fixture: Fixture<'_>) -> Result<()> {
    fixture.write(VOLUME, 0, &random_bytes(2 * MIB)?)?;
    let mut server = Server::start(fixture)?;
    server.catch_up()?;
    server.attach(VOLUME)?;
    let mut uploaded_by = |change: &dyn Fn(&mut Server<'_>) -> Result<()>| {
        let before = server.fixture.repository.uploaded_bytes();
        change(&mut server)?;
        server.catch_up()?;
        anyhow::Ok(server.fixture.repository.uploaded_bytes() - before)
    };
    assert_eq!(uploaded_by(&|_| Ok(()))?, 0);
    let uploaded = uploaded_by(&|server| server.write(VOLUME, MIB, &random_bytes(4096)?))?;
    ensure!((ALIGNMENT_BYTES..ALIGNMENT_BYTES + 2048).contains(&uploaded), "one block has cost {uploaded} bytes");
    assert_eq!(uploaded_by(&|_| Ok(()))?, 0);
    let uploaded = uploaded_by(&|server| server.restart())?;
    ensure!(uploaded < 2048, "a restart has cost {uploaded} bytes");
    Ok(())
}

pub(super) fn damage_and_gaps_are_reported_and_not_continued(fixture: Fixture<'_>) -> Result<()> {
    let mut server = Server::start(fixture)?;
    let mut moments = Vec::new();
    for number in 1..=3 {
        server.write(VOLUME, number * MIB, &random_bytes(4096)?)?;
        moments.push(server.catch_up()?);
    }
    let fixture = &server.fixture;
    let pack = fixture.objects("changes")?.pop().context("no pack")?;
    fixture.flip_byte(&pack, |length| length / 2)?;
    let damaged = fixture.verify()?.damaged;
    ensure!(damaged.len() == 1 && damaged[0].id > moments[1], "{damaged:?}");
    expect_error(fixture.restore(&moments[2]), "damaged")?;
    expect_error(server.checkpoint(&moments[2]), "damaged")?;
    let reader = fixture.block_on(fixture.repository.read(&moments[2], |_| true))?;
    assert_eq!(reader.damaged_files()?, [VOLUME]);
    server.check(&moments[1])?;
    fixture.flip_byte(&pack, |length| length / 2)?;

    fixture.delete(&fixture.objects(&format!("moments/{}", moments[1]))?[0])?;
    ensure!(fixture.verify()?.damaged[0].reason.as_ref().is_some_and(|reason| reason.contains("is missing")));
    expect_error(fixture.block_on(fixture.repository.moment_at(Timestamp::now())), "has a gap")?;
    ensure!(!fixture.block_on(fixture.repository.moments())?.contains(&moments[2]));
    expect_error(server.restart(), "no timeline to continue")?;

    server.fixture.delete(&server.fixture.objects(&format!("moments/{}", moments[2]))?[0])?;
    server.write(VOLUME, 0, b"row")?;
    expect_error(server.catch_up(), "the repository has lost the object")
}

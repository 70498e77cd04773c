//! Takes the steps of one scenario, and records their effects in the history.

use super::Outcome;
use super::bucket::Bucket;
use super::doctor::{self, Verdict};
use super::history::History;
use super::host::{Host, Keys, Log, Restored};
use super::invariants::Invariants;
use super::scenario::{Action, NewHost, Scenario, Source, Step};
use super::state::{CLUSTER, Data, State};
use anyhow::{Context, Result, ensure};
use e2e::{WAIT_TIMEOUT, until};
use jiff::Timestamp;
use std::thread::sleep;
use std::time::Duration;

/// This exceeds the interval of the continuous backup.
const PAUSE: Duration = Duration::from_secs(7);
/// Each poll runs several commands.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Each backup expires the one before it.
const SERVE_FLAGS: [&str; 4] =
    ["--backup-keep-last=1", "--backup-keep-daily=0", "--backup-keep-weekly=0", "--max-local-nodes=0"];
const CREATE_BACKUP: [&str; 3] = ["admin", "backup", "create"];
/// The directory of the repository in which each restored server records its predecessor.
const LINEAGE_DIRECTORY: &str = "servers";

/// A host whose server was stopped for a move.
struct ReplacedHost {
    host: Host,
    has_cluster: bool,
}

pub(super) struct Sequence {
    /// The host of the current server.
    host: Host,
    replaced: Option<ReplacedHost>,
    /// The drill copies and the returned hosts. They write after the current server, so their data is the newest.
    second_servers: Vec<Host>,
    bucket: Bucket,
    flags: Vec<String>,
    invariants: Invariants,
    last_write: u64,
    /// The number of lineage records once the current server has added its own.
    expected_records: usize,
    /// The latest time that a former clock has shown.
    latest_time: Timestamp,
}

impl Sequence {
    pub(super) fn run(scenario: &Scenario, log: &Log) -> Result<Vec<Outcome>> {
        let mut sequence = Self::start(scenario, log)?;
        sequence.write(true)?;
        sequence.host.run(&CREATE_BACKUP)?.ok()?;
        sequence.check()?;
        ensure!(sequence.invariants.last_good_backup().is_some(), "the first backup cannot be restored");
        for step in &scenario.steps {
            log.add(&format!("{step:?}"));
            sequence.take(*step)?;
        }
        log.add("all faults end");
        sequence.recover()?;

        let Self { host, replaced, second_servers, invariants, .. } = sequence;
        host.discard()?;
        second_servers.into_iter().try_for_each(Host::discard)?;
        if let Some(replaced) = replaced {
            replaced.host.discard()?;
        }
        Ok(invariants.outcomes)
    }

    fn start(scenario: &Scenario, log: &Log) -> Result<Self> {
        let bucket = Bucket::start()?;
        let mut flags = bucket.serve_flags()?;
        flags.extend(SERVE_FLAGS.map(str::to_owned));
        if let Some(window) = scenario.window {
            flags.extend(["--backup-continuous".to_owned(), format!("--backup-window={window}")]);
        }
        let mut host = Host::new(log, 0)?;
        let now = host.now();
        host.start(&flags)?;
        let recovery_secret = host.set_up_secret()?;
        Ok(Self {
            host,
            replaced: None,
            second_servers: Vec::new(),
            bucket,
            flags,
            invariants: Invariants::new(History::new(now), scenario.window.is_some(), recovery_secret)?,
            last_write: 0,
            expected_records: 0,
            latest_time: now,
        })
    }

    fn take(&mut self, step: Step) -> Result<()> {
        if step.ends_faults {
            self.end_faults()?;
        }
        self.act(step.action)?;
        if !matches!(step.action, Action::DeleteCluster) {
            self.write(step.writes_volume)?;
        }
        if step.pauses {
            sleep(PAUSE);
        }
        self.check().map(drop)
    }

    /// A fault can make each command of the operator fail. The invariants must hold then too.
    fn act(&mut self, action: Action) -> Result<()> {
        match action {
            Action::BackUp { prunes } => {
                self.host.run(&CREATE_BACKUP)?;
                if prunes {
                    self.host.run(&["admin", "backup", "prune"])?;
                }
            }
            Action::RotateKey => {
                self.host.stop()?;
                self.invariants.keep_outdated_key(&self.host.key_file())?;
                self.host.run(&["admin", "key", "rotate"])?.ok()?;
                self.host.start(&self.flags)?;
            }
            Action::DeleteCluster => {
                self.ensure_cluster()?;
                self.host.run(&["cluster", "delete", CLUSTER, "--purge"])?.ok()?;
                self.host.forget_cluster();
                self.start_epoch(None);
            }
            Action::RestoreCluster(source) => self.restore_cluster(source)?,
            Action::Drill => self.run_drill()?,
            Action::Move(new_host) => self.move_to(new_host)?,
            Action::ReturnReplacedHost(new_host) => {
                if self.replaced.is_none() {
                    self.move_to(new_host)?;
                }
                self.return_replaced_host()?;
            }
            Action::Kill(delay) => {
                self.host.kill_during_backup(delay)?;
                self.host.start(&self.flags)?;
            }
            Action::SetClock(offset) => {
                self.host.stop()?;
                self.latest_time = self.latest_time.max(self.host.now());
                self.host.clock_offset = offset;
                self.host.start(&self.flags)?;
            }
            Action::TruncateVolume(length) => {
                self.ensure_cluster()?;
                self.host.truncate_volume(length)?;
            }
            Action::LoseObject { directory, rank } => {
                let keys = self.bucket.keys(directory);
                if let Some(key) = keys.get(rank).or(keys.last()) {
                    self.host.log.add(&format!("  the bucket loses {key}"));
                    self.bucket.lose(key);
                    self.invariants.forget_last_good_backup();
                }
            }
            Action::BreakBucket(fault) => self.bucket.set_fault(Some(fault)),
        }
        Ok(())
    }

    fn check(&mut self) -> Result<bool> {
        self.invariants.check(&self.host, &self.bucket)
    }

    fn start_epoch(&mut self, state: State) {
        self.host.log.add(&format!("  the server has {state:?}"));
        self.invariants.history.start_epoch(state, Timestamp::now());
    }

    fn ensure_cluster(&mut self) -> Result<()> {
        if self.invariants.history.current().is_none() {
            self.host.create_cluster()?;
            self.start_epoch(Some(Data::default()));
        }
        Ok(())
    }

    fn write(&mut self, writes_volume: bool) -> Result<()> {
        self.ensure_cluster()?;
        let mut data = self.invariants.history.current().clone().context("there is no cluster")?;
        self.last_write += 1;
        let has_added_row = self.host.write(self.last_write, writes_volume)?;
        let now = Timestamp::now();
        if has_added_row {
            data.volume.insert(self.last_write);
            self.invariants.history.add_write(data.clone(), now);
        }
        data.object = self.last_write;
        self.host.log.add(&format!("  the server has {data:?} at {now}"));
        self.invariants.history.add_write(data, now);
        for second_server in &mut self.second_servers {
            self.last_write += 1;
            second_server.write(self.last_write, true)?;
        }
        Ok(())
    }

    fn restore_cluster(&mut self, source: Source) -> Result<()> {
        let mut arguments = vec!["cluster", "restore", CLUSTER, "--in-place"];
        match (source, self.invariants.last_good_backup()) {
            (Source::LastGoodBackup, Some(id)) => arguments.extend(["--backup", id]),
            (Source::OneSecondAgo, _) => arguments.push("--at=1s ago"),
            _ => {}
        }
        if !self.host.run(&arguments)?.status.success() {
            return Ok(());
        }
        self.host.forget_cluster();
        // The command reports a delay only by the time that it prints.
        let restored = Restored { state: self.host.read()?, is_delayed: true };
        self.invariants.require_existed(&restored)?;
        self.start_epoch(restored.state);
        self.invariants.outcomes.push(Outcome::ClusterRestored);
        Ok(())
    }

    /// Restores onto a new host, and starts its server. Returns `None` if the restore fails.
    fn start_restored(&self, clock_offset: i64, flags: &[&str]) -> Result<Option<(Host, State)>> {
        let mut host = Host::new(&self.host.log, clock_offset)?;
        let snapshot = self.bucket.snapshot()?;
        let keys = Keys::RecoverySecret(&self.invariants.recovery_secret);
        let Some(restored) = host.restore(snapshot.path(), keys, flags)? else {
            host.discard()?;
            return Ok(None);
        };
        self.invariants.require_existed(&restored)?;
        host.start(&self.flags)?;
        if restored.state.is_some() {
            let served = host.read()?;
            ensure!(served == restored.state, "the restored server has {served:?}, unlike its state directory");
        }
        Ok(Some((host, restored.state)))
    }

    fn run_drill(&mut self) -> Result<()> {
        let Some((copy, state)) = self.start_restored(0, &["--drill"])? else { return Ok(()) };
        ensure!(!copy.run(&CREATE_BACKUP)?.status.success(), "a drill copy has taken a backup");
        self.invariants.outcomes.push(Outcome::DrillStarted);
        self.add_second_server(copy, state.is_some())
    }

    fn add_second_server(&mut self, host: Host, has_cluster: bool) -> Result<()> {
        if !has_cluster {
            return host.discard();
        }
        self.second_servers.push(host);
        Ok(())
    }

    /// Whether the repository knows the current server.
    fn is_recorded(&self) -> bool {
        self.bucket.keys(LINEAGE_DIRECTORY).len() >= self.expected_records
    }

    fn move_to(&mut self, new_host: NewHost) -> Result<()> {
        if new_host.follows_kill {
            self.host.kill();
        } else {
            self.host.stop()?;
        }
        self.latest_time = self.latest_time.max(self.host.now());
        let records = self.bucket.keys(LINEAGE_DIRECTORY).len();
        let Some((host, state)) = self.start_restored(new_host.clock_offset, &[])? else {
            return self.host.start(&self.flags);
        };
        let old_host = std::mem::replace(&mut self.host, host);
        // A host that has never reached the repository does not return, because it would count as the latest restore.
        if records >= self.expected_records {
            let has_cluster = self.invariants.history.current().is_some();
            if let Some(earlier) = self.replaced.replace(ReplacedHost { host: old_host, has_cluster }) {
                earlier.host.discard()?;
            }
        } else {
            old_host.discard()?;
        }
        self.expected_records = records + 1;
        self.start_epoch(state);
        self.invariants.outcomes.push(Outcome::ServerMoved);
        Ok(())
    }

    fn return_replaced_host(&mut self) -> Result<()> {
        let Some(ReplacedHost { mut host, has_cluster }) = self.replaced.take() else { return Ok(()) };
        // Only the repository can tell a server that it has been replaced.
        if !self.is_recorded() {
            self.bucket.set_fault(None);
            until("the record of the restored server", WAIT_TIMEOUT, || Ok(self.is_recorded()))?;
        }
        host.start(&self.flags)?;
        let verdict = doctor::run(&host, self.invariants.is_continuous)?;
        ensure!(!matches!(verdict, Verdict::Passed(_)), "`doctor` passes on a replaced host");
        self.invariants.outcomes.push(Outcome::ReplacedHostReturned);
        self.add_second_server(host, has_cluster)
    }

    fn end_faults(&mut self) -> Result<()> {
        self.bucket.set_fault(None);
        self.host.repair_volume()
    }

    /// Requires that one full backup is all that the operator must do after the faults. Second servers keep running.
    fn recover(&mut self) -> Result<()> {
        self.end_faults()?;
        self.bucket.expire_locks();
        until("the clock to pass the former ones", WAIT_TIMEOUT, || Ok(self.host.now() > self.latest_time))?;
        self.write(true)?;
        until("a full backup", WAIT_TIMEOUT, || self.host.run(&CREATE_BACKUP)?.ok().map(|_| true))?;
        if self.invariants.is_continuous {
            // Only a moment can have this write.
            self.write(true)?;
        }
        until("`doctor` to pass with a current restore", WAIT_TIMEOUT, || {
            sleep(POLL_INTERVAL);
            self.check()
        })
    }
}

//! Runs random sequences of releases, and compares each app with a model after each step.
//!
//! Each sequence has a cluster of its own. The sequences take their steps together, so that they share the server's
//! restarts and backups. `RELEASE_MODEL_SEQUENCES` sets their number. Every second one is that of a project.

mod project;

use super::releases::{ERRORS, SITE};
use super::site;
use crate::copies::restores::{BackupDirectory, back_up};
use anyhow::{Context, Result, ensure};
use e2e::gateway::string;
use e2e::ingress::LISTEN_FLAG;
use e2e::{Artifacts, Cli, IMAGE, Streaming, TestEnv, WAIT_TIMEOUT, until};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;
use test_support::{rounds, seed};

const SEQUENCES_VARIABLE: &str = "RELEASE_MODEL_SEQUENCES";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_PARALLEL_SEQUENCES: usize = 10;
/// Simulated nodes have no images, so these commands stand for bad ones.
const BAD_PROGRAMS: [&str; 3] = ["exit 3", ERRORS, "httpd -p $PORT; sleep 3; exit 3"];

#[derive(Clone, Copy, Debug)]
enum Round {
    /// Each sequence takes a step of its own choice.
    Steps,
    /// The server restarts during a release of each app.
    Restart,
    /// Each app gets a release after a backup, and is then restored.
    Restore,
}

#[derive(Clone, Debug)]
struct Release {
    version: String,
    key: String,
    /// A rollback has the number of the release that it repeats.
    original: u32,
}

/// The input of one run of `deploy`.
#[derive(Debug, Default)]
struct Change {
    version: Option<String>,
    key: Option<String>,
    bad_program: Option<&'static str>,
    adds_volume: bool,
}

impl Change {
    fn is_good(&self) -> bool {
        self.bad_program.is_none() && ![&self.version, &self.key].iter().any(|value| value.as_deref() == Some("wrong"))
    }
}

#[derive(Clone, Debug, Default)]
struct Model {
    /// The releases that have worked, oldest first.
    worked: Vec<Release>,
    has_volume: bool,
    /// The last content of the volume's file of Pod names.
    writes: String,
}

struct Sequence<'a> {
    cli: &'a Cli,
    state_flag: &'a str,
    cluster: String,
    random: StdRng,
    counter: u32,
    model: Model,
    steps: Vec<String>,
    /// The release that is in progress during a restart.
    interrupted: Option<(Change, Streaming)>,
}

impl Sequence<'_> {
    fn command(&self, line: &str) -> Command {
        self.cli.command(&format!("{} {line}", self.state_flag))
    }

    fn output(&self, line: &str) -> Result<String> {
        Cli::run_command(&mut self.command(line))?.ok()
    }

    fn next_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    fn serving(&self) -> &Release {
        self.model.worked.last().unwrap()
    }

    fn new_version(&mut self) -> Change {
        Change { version: Some(self.next_number().to_string()), ..Change::default() }
    }

    fn random_change(&mut self) -> Change {
        let mut change = self.new_version();
        change.adds_volume = self.random.random_ratio(1, 2);
        match self.random.random_range(0..8) {
            0 => change.version = Some("wrong".to_owned()),
            1 => change.key = Some("wrong".to_owned()),
            2 | 3 => change.bad_program = BAD_PROGRAMS.choose(&mut self.random).copied(),
            4 | 5 => change.key = change.version.take(),
            _ => {}
        }
        change
    }

    fn start(&mut self, change: &Change, flags: &str) -> Result<Streaming> {
        self.steps.push(format!("deploy {change:?} {flags}"));
        let mut command = self.command(&format!("deploy {IMAGE} --name app --port 80 {flags}"));
        if !flags.contains("--cluster") {
            command.args(["--cluster", &self.cluster]);
        }
        command.args(change.version.iter().map(|version| format!("--env=V={version}")));
        command.args(change.key.iter().map(|key| format!("--secret=KEY={key}")));
        command.args(change.adds_volume.then_some("--volume=/data:16Mi"));
        if let Some(script) = change.bad_program.or(self.model.worked.is_empty().then_some(SITE)) {
            command.args(["--", "sh", "-c", script]);
        }
        Streaming::start(&mut command)
    }

    fn apply_to_model(&mut self, change: &Change) {
        self.model.has_volume |= change.adds_volume;
        if change.is_good() {
            let version = change.version.clone().unwrap_or_else(|| self.serving().version.clone());
            let key = change.key.clone().unwrap_or_else(|| self.serving().key.clone());
            let original = self.next_number();
            self.model.worked.push(Release { version, key, original });
        }
    }

    /// Waits for a client, whose exit status must be that of its release.
    fn finish(&mut self, change: &Change, client: Streaming) -> Result<()> {
        let (status, output) = client.wait(2 * WAIT_TIMEOUT)?;
        ensure!(status.success() == change.is_good(), "`deploy` has ended with {status}: {output}");
        self.apply_to_model(change);
        // The client exits only when the release, or the one before it, serves.
        self.check(&self.cluster.clone())
    }

    fn deploy(&mut self, change: &Change) -> Result<()> {
        let client = self.start(change, "")?;
        self.finish(change, client)
    }

    fn step(&mut self) -> Result<()> {
        let choice = self.random.random_range(0..8);
        let target = self.model.worked.iter().rfind(|release| release.original != self.serving().original).cloned();
        if self.random.random_ratio(1, 4) {
            self.steps.push("sleep".to_owned());
            self.output(&format!("cluster sleep {}", self.cluster))?;
        }
        match (choice, target) {
            (0 | 1, Some(target)) => self.roll_back(target),
            (2, _) => self.deploy_twice(),
            (3, _) => self.deploy_preview(),
            (4 | 5, _) => {
                let change = self.random_change();
                let flags = if choice == 4 { "--no-wait" } else { "" };
                // Dropping the client kills it.
                self.start(&change, flags)?.wait_for_output("applied", WAIT_TIMEOUT)?;
                self.apply_to_model(&change);
                self.settle()?;
                self.check(&self.cluster.clone())
            }
            _ => {
                let change = self.random_change();
                self.deploy(&change)
            }
        }
    }

    fn roll_back(&mut self, mut target: Release) -> Result<()> {
        let mut line = format!("app rollback app --cluster {}", self.cluster);
        if self.random.random() {
            line.push_str(" --with-secrets");
        } else {
            target.key.clone_from(&self.serving().key);
        }
        self.steps.push(line.clone());
        self.output(&line)?;
        self.model.worked.push(target);
        self.check(&self.cluster.clone())
    }

    /// The run that is replaced fails, and leaves nothing behind.
    fn deploy_twice(&mut self) -> Result<()> {
        let changes = [self.new_version(), Change { key: self.new_version().version, ..Change::default() }];
        let clients = [self.start(&changes[0], "")?, self.start(&changes[1], "")?];
        let mut winners = Vec::new();
        for (change, client) in changes.iter().zip(clients) {
            let (status, output) = client.wait(2 * WAIT_TIMEOUT)?;
            ensure!(status.success() || output.contains("another run has replaced"), "{output}");
            winners.extend(status.success().then_some(change));
        }
        ensure!(!winners.is_empty(), "both runs have failed");
        // On a slow host, one run may have ended before the other one began.
        let newest = self.details(&self.cluster)?["releases"][0]["changes"].take();
        if newest[0] == "variable V" {
            winners.reverse();
        }
        winners.into_iter().for_each(|change| self.apply_to_model(change));
        self.check(&self.cluster.clone())
    }

    fn deploy_preview(&mut self) -> Result<()> {
        let source = self.model.clone();
        let change = self.new_version();
        let preview = format!("{}-pr", self.cluster);
        let client = self.start(&change, &format!("--cluster {preview} --fork-of {} --access public", self.cluster))?;
        let (status, output) = client.wait(2 * WAIT_TIMEOUT)?;
        ensure!(status.success(), "{output}");
        self.apply_to_model(&change);
        self.check(&preview)?;
        self.model = source;
        self.output(&format!("cluster delete {preview}"))?;
        self.output(&format!("cluster wake {}", self.cluster))?;
        self.settle()?;
        self.check(&self.cluster.clone())
    }

    fn restore(&mut self, app: &str, backup: &str) -> Result<()> {
        self.steps.push("restore".to_owned());
        let line = format!("app restore {app} --cluster {} --backup {backup} --all-apps", self.cluster);
        until("the restore", 2 * WAIT_TIMEOUT, || {
            let run = Cli::run_command(&mut self.command(&line))?;
            ensure!(run.status.success() || run.errors.contains("busy with other restores"), "{run:?}");
            std::thread::sleep(POLL_INTERVAL);
            Ok(run.status.success())
        })
    }

    fn details(&self, cluster: &str) -> Result<serde_json::Value> {
        Ok(serde_json::from_str(&self.output(&format!("--output json app get app --cluster {cluster}"))?)?)
    }

    fn settle(&self) -> Result<()> {
        until("the end of the rollout", 2 * WAIT_TIMEOUT, || {
            std::thread::sleep(POLL_INTERVAL);
            let phase = self.details(&self.cluster)?["rollout"]["phase"].take();
            Ok(phase == "Ready" || phase == "Failed")
        })
    }

    fn check(&mut self, cluster: &str) -> Result<()> {
        let details = self.details(cluster)?;
        let Release { version, key, .. } = self.serving();
        site(&string(&details["url"])?)?.expect("/", 200, &format!("V={version} KEY={key}."))?;
        ensure!(details["env"]["V"] == version.as_str() && details["failure"].is_null(), "`app get` shows {details}");
        let mut releases = details["releases"].as_array().into_iter().flatten();
        ensure!(releases.any(|release| release["current"] == true && release["outcome"] == "Worked"), "{details}");
        ensure!(details["volumes"]["/data"].is_string() == self.model.has_volume, "the volumes are wrong: {details}");
        if self.model.has_volume {
            let writes = self.output(&format!("app exec app --cluster {cluster} -- cat /data/writes"))?;
            ensure!(writes.starts_with(&self.model.writes), "the volume has lost writes: {writes}");
            let mut writers: Vec<&str> = writes.lines().collect();
            writers.dedup();
            ensure!(writers.iter().collect::<BTreeSet<_>>().len() == writers.len(), "two Pods have written: {writes}");
            self.model.writes = writes;
        }
        Ok(())
    }
}

/// A sequence of an app or of a project.
trait Scenario: Send {
    fn base(&self) -> &Sequence<'_>;
    fn deploy_first(&mut self) -> Result<()>;
    fn take_step(&mut self) -> Result<()>;
    fn deploy_and_restore(&mut self, backup: &str) -> Result<()>;
    fn before_restart(&mut self) -> Result<()>;
    fn after_restart(&mut self) -> Result<()>;
}

impl Scenario for Sequence<'_> {
    fn base(&self) -> &Sequence<'_> {
        self
    }

    fn deploy_first(&mut self) -> Result<()> {
        let adds_volume = self.random.random_ratio(1, 4);
        let change = Change { key: Some("first".to_owned()), adds_volume, ..self.new_version() };
        self.deploy(&change)
    }

    fn take_step(&mut self) -> Result<()> {
        self.step()
    }

    fn deploy_and_restore(&mut self, backup: &str) -> Result<()> {
        let saved = self.model.clone();
        let change = self.random_change();
        self.deploy(&change)?;
        self.restore("app", backup)?;
        self.model = saved;
        self.check(&self.cluster.clone())
    }

    fn before_restart(&mut self) -> Result<()> {
        let change = self.random_change();
        let client = self.start(&change, "")?;
        client.wait_for_output("applied", WAIT_TIMEOUT)?;
        self.steps.push("restart".to_owned());
        self.interrupted = Some((change, client));
        Ok(())
    }

    fn after_restart(&mut self) -> Result<()> {
        let (change, client) = self.interrupted.take().unwrap();
        self.finish(&change, client)
    }
}

fn in_parallel(
    sequences: &mut [Box<dyn Scenario + '_>],
    step: impl Fn(&mut dyn Scenario) -> Result<()> + Sync,
) -> Result<()> {
    let run = &|sequence: &mut dyn Scenario| {
        let result = step(sequence);
        result.with_context(|| format!("in {}, after:\n{}", sequence.base().cluster, sequence.base().steps.join("\n")))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = sequences.iter_mut().map(|sequence| scope.spawn(move || run(&mut **sequence))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().unwrap())
    })
}

fn run_sequences(count: usize, random: &mut StdRng) -> Result<()> {
    let backups = BackupDirectory::new()?;
    // After the hold, the scaler moves the Pods of an underused node, which the model would take for a restart.
    let env = TestEnv::simulated(&[LISTEN_FLAG, "--hold=1h", &backups.flag()])?;
    let cli = Cli::new(Artifacts::from_environment()?)?;
    let state_flag = format!("--state {}", env.directory().join("state").display());
    let new_sequence = |index: usize| Sequence {
        cli: &cli,
        state_flag: &state_flag,
        cluster: format!("sequence-{index}"),
        random: StdRng::seed_from_u64(random.random()),
        counter: 0,
        model: Model::default(),
        steps: Vec::new(),
        interrupted: None,
    };
    let mut sequences: Vec<Box<dyn Scenario + '_>> = Vec::new();
    for (index, sequence) in (0..count).map(new_sequence).enumerate() {
        if index % 2 == 0 {
            sequences.push(Box::new(sequence));
        } else {
            sequences.push(Box::new(project::ProjectSequence::new(sequence)));
        }
    }
    in_parallel(&mut sequences, |sequence| sequence.deploy_first())?;
    let mut plan = vec![Round::Steps; rounds(1, 4)];
    plan.extend(rounds(&[Round::Restart][..], &[Round::Restart, Round::Restore]));
    plan.shuffle(random);
    for round in plan {
        match round {
            Round::Steps => in_parallel(&mut sequences, |sequence| sequence.take_step())?,
            Round::Restore => {
                let backup = back_up(&env)?;
                in_parallel(&mut sequences, |sequence| sequence.deploy_and_restore(&backup))?;
            }
            Round::Restart => {
                in_parallel(&mut sequences, |sequence| sequence.before_restart())?;
                env.stop()?;
                env.start()?;
                in_parallel(&mut sequences, |sequence| sequence.after_restart())?;
            }
        }
    }
    in_parallel(&mut sequences, |sequence| {
        sequence.base().output(&format!("cluster delete {}", sequence.base().cluster)).map(drop)
    })?;
    env.teardown()
}

#[test]
fn the_last_release_that_worked_serves_after_each_step() -> Result<()> {
    let mut remaining = std::env::var(SEQUENCES_VARIABLE).map_or(Ok(rounds(2, 10)), |text| text.parse::<usize>())?;
    let mut random = StdRng::seed_from_u64(seed());
    while remaining > 0 {
        let count = remaining.min(MAX_PARALLEL_SEQUENCES);
        run_sequences(count, &mut random)?;
        remaining -= count;
    }
    Ok(())
}

//! A seeded model test of the real daemon, with good and bad commits and configuration.
//!
//! After each step, an admitted release must serve with its admitted configuration and all acknowledged writes, and the
//! exit code and `idunn status` must agree with that.
//!
//! `IDUNN_MODEL_SEED` sets the first seed, `IDUNN_MODEL_SEEDS` the number of seeds in the long test, and
//! `IDUNN_MODEL_STEPS` the number of random steps for each.

use crate::app::{BINDING, PYTHON_APP, RECIPE};
use crate::test_env::{IDUNN, TestEnv, combined_output, git};
use idunn_runtime::Digest;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use test_support::eventually_blocking;

/// The program exits at its start if its version or one of its settings begins with this.
const BAD: &str = "bad";
const STARTUP: &str = r#"
os.environ["VERSION"] = "good-0"
assert not any(os.environ[name].startswith("bad") for name in ["VERSION", "GREETING", "POOL", "TOKEN"])
"#;

/// The restart backoff doubles with each crash until the next deployment.
const MAX_CONSECUTIVE_CRASHES: u32 = 2;
/// About the number of crash points in a deployment.
const CRASH_POINTS: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quality {
    Good,
    Bad,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Moves the branch without a deployment.
    Commit(Quality),
    Push(Quality),
    /// Pushes again, if the head does not serve. This changes no ref, so it deploys nothing.
    RepeatPush,
    EditBinding(Quality),
    EditSecret(Quality),
    SetVariable(Quality),
    /// Sets a variable and runs the command that `idunn env set` advises.
    FollowAdvice(Quality),
    /// Returns all files to the admitted configuration.
    UndoEdits,
    Up,
    /// Deploys, and kills the daemon at this crash point.
    InterruptedUp(usize),
    Apply,
    Restart,
    Rollback,
    Backup,
    Restore,
    RestoreWithRollback,
    Crash,
    /// Kills both the daemon and the service.
    CrashHost,
}

struct Random {
    seed: u64,
    draws: u64,
}

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.draws += 1;
        let digest = Digest::of(format!("{} {}", self.seed, self.draws));
        usize::from(u16::from_le_bytes([digest.as_bytes()[0], digest.as_bytes()[1]])) % end
    }

    fn step(&mut self) -> Step {
        let quality = if self.below(3) == 0 { Quality::Bad } else { Quality::Good };
        let steps = [
            Step::Commit(quality),
            Step::Push(quality),
            Step::Push(Quality::Good),
            Step::RepeatPush,
            Step::EditBinding(quality),
            Step::EditSecret(quality),
            Step::SetVariable(quality),
            Step::FollowAdvice(quality),
            Step::FollowAdvice(Quality::Good),
            Step::UndoEdits,
            Step::UndoEdits,
            Step::Up,
            Step::InterruptedUp(1 + self.below(CRASH_POINTS)),
            Step::Apply,
            Step::Restart,
            Step::Rollback,
            Step::Rollback,
            Step::Backup,
            Step::Restore,
            Step::RestoreWithRollback,
            Step::Crash,
            Step::CrashHost,
        ];
        steps[self.below(steps.len())]
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Commit {
    id: String,
    version: String,
}

/// A commit, and the value of `GREETING` in its binding.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Release {
    commit: Commit,
    greeting: String,
}

/// The variable `POOL` and the secret `TOKEN`.
type Secrets = [String; 2];

#[derive(Clone)]
struct Backup {
    id: String,
    release: Release,
    writes: u64,
}

/// The host under test, and its expected state.
struct Model {
    env: TestEnv,
    /// The head of the branch and the binding's file.
    newest: Release,
    secret_files: Secrets,
    serving: Release,
    admitted_secrets: Secrets,
    /// The releases that were admitted, oldest first.
    history: Vec<Release>,
    rejected_secrets: BTreeSet<String>,
    is_binding_rejected: bool,
    rolled_back_commits: BTreeSet<String>,
    backup: Option<Backup>,
    writes: u64,
    consecutive_crashes: u32,
    value_count: u32,
}

impl Model {
    fn deploy() -> Self {
        let env = TestEnv::with_app(&[("app.py", &PYTHON_APP.replace("# startup", STARTUP))], &[]);
        env.append(RECIPE, "secret_values = ['TOKEN']");
        let commit = Commit { id: env.commit(), version: "good-0".to_owned() };
        git(&env.path(""), &["clone", "--quiet", "--bare", "--no-hardlinks", "origin", "app.git"]);
        env.edit(BINDING, env.path("origin").to_str().unwrap(), env.path("app.git").to_str().unwrap());
        env.append(BINDING, "rollout.retain_releases = 100\nworkload.environment.GREETING = 'greeting'");
        env.append(BINDING, &format!("workload.secret_files.TOKEN = {:?}", env.path("token")));
        fs::write(env.path("token"), "token").unwrap();
        fs::set_permissions(env.path("token"), fs::Permissions::from_mode(0o600)).unwrap();
        env.run_ok(&["env", "set", "app", "POOL=pool"]);
        // This stands for sshd, which passes the client's command to the forced command in a variable.
        env.append("sshd", &format!("SSH_ORIGINAL_COMMAND=$2 {IDUNN} --root {} receive app", env.path("").display()));
        env.deploy_app();
        let release = Release { commit, greeting: "greeting".to_owned() };
        let secrets = ["pool".to_owned(), "token".to_owned()];
        Self {
            env,
            newest: release.clone(),
            secret_files: secrets.clone(),
            serving: release.clone(),
            admitted_secrets: secrets,
            history: vec![release],
            rejected_secrets: BTreeSet::new(),
            is_binding_rejected: false,
            rolled_back_commits: BTreeSet::new(),
            backup: None,
            writes: 0,
            consecutive_crashes: 0,
            value_count: 0,
        }
    }

    fn perform(&mut self, step: Step) {
        match step {
            Step::Commit(quality) => {
                self.commit(quality);
                git(&self.env.path("origin"), &["push", "--quiet", "../app.git", "main"]);
            }
            Step::Push(quality) => {
                self.commit(quality);
                let succeeds = self.expect_binding_with(self.newest.commit.clone());
                self.push(succeeds);
            }
            Step::RepeatPush if self.newest.commit == self.serving.commit => self.perform(Step::Push(Quality::Good)),
            Step::RepeatPush => self.push(false),
            Step::EditBinding(quality) => {
                let value = self.new_value(quality);
                self.set_greeting(value);
            }
            Step::EditSecret(quality) => {
                let value = self.new_value(quality);
                self.set_token(value);
            }
            Step::SetVariable(quality) => {
                let value = self.new_value(quality);
                self.set_pool(value);
            }
            Step::FollowAdvice(quality) => self.follow_advice(quality),
            Step::UndoEdits => {
                let [pool, token] = self.admitted_secrets.clone();
                self.set_greeting(self.serving.greeting.clone());
                self.set_pool(pool);
                self.set_token(token);
            }
            Step::Up => self.up(),
            Step::InterruptedUp(crash_point) => self.interrupted_up(crash_point),
            Step::Apply => {
                let succeeds = self.expect_binding_with(self.serving.commit.clone());
                self.run(&["apply", "app"], succeeds);
            }
            Step::Restart => {
                let succeeds = self.expect_deployment(self.serving.clone(), self.secret_files.clone());
                self.run(&["restart", "app"], succeeds);
            }
            Step::Rollback => {
                let previous = self.history.iter().rfind(|release| **release != self.serving).cloned();
                let succeeds = previous.is_some_and(|previous| self.expect_rollback(previous));
                self.run(&["rollback", "app"], succeeds);
            }
            Step::Backup => self.back_up(),
            Step::Restore => {
                let backup = self.newest_backup();
                self.run(&["restore", "app", &backup.id], true);
                self.writes = backup.writes;
            }
            Step::RestoreWithRollback => self.restore_with_rollback(),
            Step::Crash | Step::CrashHost if self.consecutive_crashes >= MAX_CONSECUTIVE_CRASHES => self.back_up(),
            Step::Crash => {
                self.consecutive_crashes += 1;
                self.expect_untried_changes();
                self.env.crash_app(|| ());
            }
            Step::CrashHost => {
                self.consecutive_crashes += 1;
                self.expect_untried_changes();
                self.env.kill_daemon();
                self.env.crash_app(|| self.env.start_daemon());
            }
        }
    }

    /// Compares the responses of the service, `idunn status` and `idunn doctor` with the model.
    fn check(&mut self) {
        let status = self.env.wait_idle("app");
        let [pool, token] = &self.admitted_secrets;
        let expected = [&self.serving.commit.version, &self.serving.greeting, pool, token].map(String::clone);
        assert_eq!(["/VERSION", "/GREETING", "/POOL", "/TOKEN"].map(|path| self.env.get(path)), expected);
        self.writes += 1;
        assert_eq!(self.env.write(), self.writes.to_string(), "the number of the next write");
        assert!(status["commit"] == self.serving.commit.id && status["absent"].is_null(), "{status:#}");

        let state = |is_rejected: bool| if is_rejected { "rejected" } else { "pending" };
        let mut changes = Vec::new();
        if self.newest.greeting != self.serving.greeting {
            changes.push(format!("binding {}", state(self.is_binding_rejected)));
        }
        for (index, source) in ["variables", "secrets"].into_iter().enumerate() {
            let value = &self.secret_files[index];
            if *value != self.admitted_secrets[index] {
                changes.push(format!("{source} {}", state(self.rejected_secrets.contains(value))));
            }
        }
        assert_eq!(self.env.unapplied_changes(), changes);
        let (_, findings) = self.env.run(&["doctor"]);
        assert_eq!(findings.matches("app: a change of ").count(), changes.len(), "{findings}");
    }

    /// Updates the model for a deployment, and returns whether that succeeds.
    fn expect_deployment(&mut self, release: Release, secrets: Secrets) -> bool {
        let values = [&release.commit.version, &release.greeting, &secrets[0], &secrets[1]];
        let succeeds = !values.iter().any(|value| value.starts_with(BAD));
        for value in secrets.iter().filter(|value| !self.admitted_secrets.contains(value)) {
            if succeeds {
                self.rejected_secrets.remove(value);
            } else {
                self.rejected_secrets.insert(value.clone());
            }
        }
        if succeeds {
            if release != self.serving || secrets != self.admitted_secrets {
                self.consecutive_crashes = 0;
            }
            self.rolled_back_commits.remove(&release.commit.id);
            self.history.push(release.clone());
            self.serving = release;
            self.admitted_secrets = secrets;
        }
        succeeds
    }

    /// Like [`Self::expect_deployment`], for a commit with all the current files.
    fn expect_binding_with(&mut self, commit: Commit) -> bool {
        let is_changed = self.newest.greeting != self.serving.greeting;
        let is_new_commit = commit != self.serving.commit;
        let rejected_before = self.rejected_secrets.clone();
        let release = Release { commit, greeting: self.newest.greeting.clone() };
        let succeeds = self.expect_deployment(release, self.secret_files.clone());
        if (is_new_commit || is_changed) && !succeeds {
            self.rejected_secrets = rejected_before;
        }
        if is_changed {
            self.is_binding_rejected = !succeeds;
        }
        succeeds
    }

    /// Returns the current files, with the admitted value in place of each rejected one.
    fn secrets_without_rejected(&self) -> Secrets {
        let mut secrets = self.secret_files.clone();
        for (value, admitted) in secrets.iter_mut().zip(&self.admitted_secrets) {
            if self.rejected_secrets.contains(value.as_str()) {
                value.clone_from(admitted);
            }
        }
        secrets
    }

    /// Updates the model for crash recovery or a backup, and returns whether its first process succeeds.
    fn expect_untried_changes(&mut self) -> bool {
        let secrets = self.secrets_without_rejected();
        let succeeds = !secrets.iter().any(|value| value.starts_with(BAD));
        if succeeds {
            self.admitted_secrets = secrets;
        } else {
            self.rejected_secrets.extend(secrets.into_iter().filter(|value| !self.admitted_secrets.contains(value)));
        }
        succeeds
    }

    /// Like [`Self::expect_deployment`], for an earlier release with the current files except the rejected ones.
    fn expect_rollback(&mut self, release: Release) -> bool {
        let left = self.serving.commit.clone();
        let succeeds = self.expect_deployment(release, self.secrets_without_rejected());
        if left != self.serving.commit {
            self.rolled_back_commits.insert(left.id);
        }
        succeeds
    }

    /// Runs `idunn`, checks its exit code, and returns its output.
    fn run(&self, arguments: &[&str], succeeds: bool) -> String {
        let (code, output) = self.env.run(arguments);
        assert_eq!(code, i32::from(!succeeds), "{arguments:?}: {output}");
        output
    }

    fn up(&mut self) {
        let head = self.newest.commit.clone();
        let was_rolled_back = self.rolled_back_commits.contains(&head.id);
        let succeeds = self.expect_binding_with(head.clone());
        let output = self.run(&["up", "app"], succeeds);
        assert!(output.contains(&head.id), "{output}");
        assert_eq!(output.contains("rolled back this commit"), was_rolled_back, "{output}");
    }

    fn interrupted_up(&mut self, crash_point: usize) {
        self.expect_binding_with(self.newest.commit.clone());
        self.env.start_daemon_with(&[("IDUNN_CRASH_AT", crash_point.to_string())]);
        self.env.run_ok(&["up", "app", "--no-wait"]);
        eventually_blocking("the daemon to crash or finish", || {
            let state = self.env.target_status("app")["state"].take();
            let is_finished = state["deployment"].is_null() && state["queue"] == serde_json::json!([]);
            if is_finished || self.env.daemon_exited() { Ok(()) } else { Err(state) }
        });
        self.env.start_daemon();
    }

    fn push(&self, succeeds: bool) {
        // Only a repeated push can have a head that was rolled back.
        let was_rolled_back = self.rolled_back_commits.contains(&self.newest.commit.id);
        let mut command = Command::new("git");
        command.args(["push", "host.test:app", "main"]).current_dir(self.env.path("origin"));
        command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_SSH_VARIANT", "simple");
        command.env("GIT_SSH_COMMAND", format!("sh {}", self.env.path("sshd").display()));
        let output = command.output().unwrap();
        let text = combined_output(&output);
        assert_eq!(output.status.success(), succeeds, "{text}");
        assert_eq!(text.contains("was rolled back"), was_rolled_back, "{text}");
    }

    /// Whichever command is advised, it must keep the commit in service.
    fn follow_advice(&mut self, quality: Quality) {
        let value = self.new_value(quality);
        let output = self.set_pool(value);
        let advice = output.rsplit('`').nth(1).unwrap();
        let arguments: Vec<&str> = advice.strip_prefix("idunn ").unwrap().split(' ').collect();
        let succeeds = if arguments[0] == "restart" {
            self.expect_deployment(self.serving.clone(), self.secret_files.clone())
        } else {
            self.expect_binding_with(self.serving.commit.clone())
        };
        self.run(&arguments, succeeds);
    }

    fn back_up(&mut self) {
        if self.expect_untried_changes() {
            self.consecutive_crashes = 0;
        }
        self.run(&["backup", "app"], true);
        self.env.wait_idle("app");
        let id = self.env.snapshots("backup").pop().unwrap();
        self.backup = Some(Backup { id, release: self.serving.clone(), writes: self.writes });
    }

    /// Takes a backup if there is none yet.
    fn newest_backup(&mut self) -> Backup {
        if self.backup.is_none() {
            self.back_up();
            self.check();
        }
        self.backup.clone().unwrap()
    }

    fn restore_with_rollback(&mut self) {
        let backup = self.newest_backup();
        // The current release is preferred, because it has the newest binding.
        let release = if backup.release.commit == self.serving.commit { self.serving.clone() } else { backup.release };
        let succeeds = self.expect_rollback(release);
        self.run(&["restore", "app", &backup.id, "--rollback"], succeeds);
        if succeeds {
            self.writes = backup.writes;
        }
    }

    /// Returns a value that has not been used yet.
    fn new_value(&mut self, quality: Quality) -> String {
        self.value_count += 1;
        format!("{}-{}", if quality == Quality::Bad { BAD } else { "good" }, self.value_count)
    }

    fn commit(&mut self, quality: Quality) {
        let version = self.new_value(quality);
        self.env.edit("origin/app.py", &format!("{:?}", self.newest.commit.version), &format!("{version:?}"));
        self.newest.commit = Commit { id: self.env.commit(), version };
    }

    fn set_greeting(&mut self, value: String) {
        self.env.edit(BINDING, &format!("GREETING = '{}'", self.newest.greeting), &format!("GREETING = '{value}'"));
        self.newest.greeting = value;
        self.is_binding_rejected = false;
    }

    /// Returns the output of `idunn env set`.
    fn set_pool(&mut self, value: String) -> String {
        let output = self.env.run_ok(&["env", "set", "app", &format!("POOL={value}")]);
        self.secret_files[0] = value;
        self.is_binding_rejected = false;
        output
    }

    fn set_token(&mut self, value: String) {
        fs::write(self.env.path("token"), &value).unwrap();
        self.secret_files[1] = value;
        self.is_binding_rejected = false;
    }
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

fn first_seed() -> u64 {
    setting("IDUNN_MODEL_SEED").unwrap_or_else(test_support::seed)
}

/// Performs `opening`, and then random steps.
fn run_model(seed: u64, opening: &[Step], default_step_count: u64) {
    let mut random = Random { seed, draws: 0 };
    let mut steps = opening.to_vec();
    steps.extend((0..setting("IDUNN_MODEL_STEPS").unwrap_or(default_step_count)).map(|_| random.step()));
    let mut model = Model::deploy();
    model.check();
    for (number, step) in steps.into_iter().enumerate() {
        eprintln!("IDUNN_MODEL_SEED={seed}, step {number}: {step:?}");
        model.perform(step);
        model.check();
    }
}

#[test]
fn an_admitted_release_serves_with_its_admitted_configuration() {
    // Random steps do little until there are two releases and a change that is not admitted.
    let opening = [
        Step::Push(Quality::Good),
        Step::FollowAdvice(Quality::Bad),
        Step::EditSecret(Quality::Good),
        Step::Crash,
        Step::Rollback,
        Step::RepeatPush,
        Step::FollowAdvice(Quality::Good),
    ];
    run_model(first_seed(), &opening, 3);
}

mod long {
    use super::*;

    #[test]
    fn an_admitted_release_serves_after_each_of_many_random_steps() {
        let first_seed = first_seed();
        for offset in 0..setting("IDUNN_MODEL_SEEDS").unwrap_or(3) {
            run_model(first_seed.wrapping_add(offset), &[], 25);
        }
    }
}

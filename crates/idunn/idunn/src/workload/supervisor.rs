//! Runs an unmodified program as an Idunn service.
//!
//! The supervisor answers Idunn's health probes, proxies traffic and holds the write lease. A program with state runs
//! only while the supervisor holds the lease's lock. Requests that arrive while no program runs are held, and are then
//! passed to the restarted program or to the newer process that has replaced it.
//!
//! The write lease is the daemon's permission for one process at a time to write the service's data. During a
//! deployment, the new supervisor reports `Warming` to say that it is ready to receive the lease.

mod activity;
mod child;
mod commands;
mod config;
pub(crate) mod control;
mod health;
mod http;
mod isolation;
mod listeners;
mod proxy;
pub(crate) mod report;
mod standalone;
mod startup;
mod tasks;
mod trial;

pub(crate) use child::TRIAL_VARIABLE;
pub(crate) use config::{
    ADMITTED_FILE, HOST_NAMES_VARIABLE, PROCEED_FILE, SUCCESSOR_FILE, Start, StateCopy, VARIABLES, has_trial_run, wrap,
};
pub(crate) use standalone::STANDALONE_ARGUMENT;

use crate::config::recipe::Recipe;
use crate::stored_messages::{self, CUT_PREFIX, HEALTHY_PREFIX, HELD_DETAIL};
use activity::Activity;
use child::Child;
use config::Config;
use control::PendingCommand;
use health::DefaultCheck;
use idunn_runtime::{Digest, Health, Service};
use proxy::Proxy;
use report::{Recorder, describe_job, describe_worker};
use startup::Startup;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};
use tasks::Tasks;
use trial::Outcome;

/// The subcommand of the helper executable `idunn-keeper` that runs [`main`].
pub const SUBCOMMAND: &str = "supervise";

/// The polling interval while clients may be waiting.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The polling interval while the program serves. A change of the lease interrupts it.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Consecutive failed checks after which the service is reported as failed.
const FAILURE_THRESHOLD: u32 = 3;
/// The state directory of a trial run on empty state, in the instance's private `/tmp`.
const TRIAL_STATE_DIR: &str = "/tmp/idunn-trial";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Runs the supervisor with the arguments that follow [`SUBCOMMAND`].
pub fn main(arguments: &[String]) -> ExitCode {
    if let [first, program, arguments @ ..] = arguments
        && first == commands::TERMINAL_ARGUMENT
    {
        return commands::exec_on_terminal(program, arguments);
    }
    let result = match arguments {
        [first, config] if first == STANDALONE_ARGUMENT => standalone::run(config),
        [first, config, state_dir] if first == trial::TRIAL_ARGUMENT => trial::run_helper(config, Path::new(state_dir)),
        _ => Supervisor::new(&arguments.concat()).and_then(|supervisor| supervisor.run()),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("idunn: {}", runtime::error_chain(&*error));
    ExitCode::FAILURE
}

/// Describes the jobs and workers of `recipe` that could not finish when a supervisor last stopped its program, according
/// to its log. Returns the description of each task, and a message for the operator.
pub(crate) fn interrupted_tasks(log: &str, recipe: &Recipe) -> Vec<(String, String)> {
    let Some(program) = &recipe.program else { return Vec::new() };
    let jobs = program.jobs.keys().map(|name| {
        let job = describe_job(name);
        let message = format!("{job} was killed before it finished, because the program stopped");
        (job, message)
    });
    let workers = program.workers.keys().map(|name| {
        let worker = describe_worker(name);
        let message = format!("{worker} was killed after SIGTERM: `workers.{name}.stop_seconds` gives it more time");
        (worker, message)
    });
    let interrupted = stored_messages::interrupted_tasks(log);
    jobs.chain(workers).filter(|(task, _)| interrupted.contains(&task.as_str())).collect()
}

struct Supervisor {
    config: Config,
    service: Service,
    proxy: Arc<Proxy>,
    activity: Activity,
    recorder: Recorder,
    commands: Receiver<PendingCommand>,
}

impl Supervisor {
    fn new(config: &str) -> Result<Self> {
        let config: Config = serde_json::from_str(config)?;
        let service = Service::from_environment()?;
        // Do not report `Warming` yet, because the daemon would then stop the old release.
        service.report(Health::Degraded, "the program is starting");
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let activity = Activity::default();
        let recorder = Recorder::default();
        let proxy = Proxy::start(service.clone(), &config, activity.clone(), recorder.clone())?;
        let server =
            control::Server { activity: activity.clone(), recorder: recorder.clone(), has_network: config.has_network };
        let commands = server.start()?;
        service.serve_probe_socket()?;
        Ok(Self { config, service, proxy, activity, recorder, commands })
    }

    fn run(&self) -> Result<()> {
        self.config.reset_scratch_directories()?;
        let mut start = self.config.start.clone();
        if !self.config.needs_lease {
            return self.serve(None, &start);
        }
        if start.has_trial
            && let Outcome::Skipped(reason) = self.run_trials()?
        {
            let problem = format!(
                "the trial run was skipped, because this host cannot isolate it ({reason}): allow unprivileged user \
                 namespaces, or set `workload.isolate_trial = false` in the binding to run it with the network"
            );
            eprintln!("idunn: {problem}");
            self.recorder.record_start_problem(problem);
            start.sends_request = true;
        }
        self.service.report(Health::Warming, "waiting for the write lease");
        let lease = self.service.lease();
        while !self.proxy.is_stopping() {
            // Without the lease, pass requests to the process that replaced this one, or hold them if there is none.
            self.proxy.forward_to(self.config.successor());
            // Wait briefly for a lease, then lock it for as long as the program runs.
            if lease.changed(None, FAST_POLL_INTERVAL).is_some()
                && let Ok(guard) = lease.write()
            {
                self.proxy.forward_to(None);
                // The lease comes a second time only after a later deployment has failed.
                self.serve(Some(guard.lease()), &std::mem::take(&mut start))?;
                self.service.report(Health::Degraded, "the program is stopped: its write lease was revoked");
            }
        }
        self.proxy.wait_for_clients(self.config.drain_timeout());
        Ok(())
    }

    /// Checks that the release can start, before the old release is stopped for it.
    fn run_trials(&self) -> Result<Outcome> {
        if let Some(directory) = &self.config.start.trial_copy {
            let copy = loop {
                match self.config.state_copy()? {
                    Some(copy) => break copy,
                    None if self.may_continue(None, FAST_POLL_INTERVAL) => {}
                    None => return Ok(Outcome::Ended),
                }
            };
            let trial = || self.run_trial(directory, "a copy of the state");
            match copy {
                StateCopy::Consistent => return trial(),
                // The copy may be at fault. The snapshot still protects the real state.
                StateCopy::Changing => match trial() {
                    Ok(outcome) => return Ok(outcome),
                    Err(error) => eprintln!("idunn: {error}; the state kept changing while it was copied"),
                },
                StateCopy::Failed(_) => {}
            }
        }
        let directory = Path::new(TRIAL_STATE_DIR);
        fs::create_dir(directory)?;
        let outcome = self.run_trial(directory, "an empty state directory")?;
        crate::release::remove(directory)?;
        Ok(outcome)
    }

    fn run_trial(&self, state_dir: &Path, description: &str) -> Result<Outcome> {
        eprintln!("idunn: trial run on {description}");
        let is_isolated = self.config.trial_isolation.is_some();
        // A program that waits for the network can exceed the deployment's deadline, and then never reports a failure.
        let prefix = if is_isolated { "trial run without network (`workload.isolate_trial`)" } else { "trial run" };
        let startup = Startup {
            config: &self.config,
            report: &|detail| self.service.report(Health::Degraded, &format!("{prefix}: {detail}")),
            may_continue: &|interval| self.may_continue(None, interval),
        };
        let result = trial::run(&startup, state_dir);
        // The program may have cached results from the trial's state.
        self.config.reset_scratch_directories()?;
        if result.is_err() && is_isolated {
            eprintln!(
                "idunn: the trial run's network was closed, `read_write_paths` were read-only, and `devices` were \
                 hidden; `workload.isolate_trial = false` in the binding opens them"
            );
        }
        result.map_err(|error| {
            format!("the trial run on {description} failed (`program.trial = false` skips it): {error}").into()
        })
    }

    /// Waits until the daemon can no longer undo this deployment's writes. Returns false if it had to stop first.
    fn wait_for_permission(&self, lease: Option<Digest>) -> bool {
        self.service.report(Health::Degraded, HELD_DETAIL);
        while !self.config.may_proceed() {
            if !self.may_continue(lease, FAST_POLL_INTERVAL) {
                return false;
            }
        }
        self.service.report(Health::Degraded, "the program is starting");
        true
    }

    /// Runs the program until the lease changes or the supervisor is told to stop. No process of it survives this call.
    fn serve(&self, lease: Option<Digest>, start: &Start) -> Result<()> {
        let (started, state_dir) = (Instant::now(), self.config.state.as_deref());
        let startup = Startup {
            config: &self.config,
            report: &|detail| self.service.report(Health::Degraded, detail),
            may_continue: &|interval| self.may_continue(lease, interval),
        };
        if start.is_deployment && !startup.run_before_release(state_dir)? {
            return Ok(());
        }
        if start.holds_program && !self.wait_for_permission(lease) {
            return Ok(());
        }
        let mut child = Child::spawn(&self.config, &self.config.program.command, state_dir)?;
        let mut tasks = Tasks::new(&self.config, &self.activity, &self.recorder, &self.commands);
        let check = if start.sends_request { DefaultCheck::FirstRequest } else { DefaultCheck::Connect };
        if startup.wait_until_healthy(&mut child, check)? {
            eprintln!("{HEALTHY_PREFIX} in {} ms", started.elapsed().as_millis());
            self.proxy.forward_to(Some(child.address()));
            self.service.report(Health::Active, "");
            if let Err(error) = self.monitor(&mut child, &mut tasks, lease) {
                tasks.abort(&mut child);
                return Err(error);
            }
        }
        if self.proxy.is_stopping() {
            self.proxy.wait_for_clients(self.config.drain_timeout());
        }
        let stop_started = Instant::now();
        let unfinished = self.proxy.drain(self.config.drain_timeout());
        tasks.stop(&mut child);
        if unfinished > 0 {
            eprintln!("{CUT_PREFIX}{unfinished}");
        }
        eprintln!("idunn: the program drained and stopped in {} ms", stop_started.elapsed().as_millis());
        Ok(())
    }

    /// Runs tasks and periodic health checks until the lease changes or the supervisor is told to stop. Fails if the program
    /// exits.
    fn monitor(&self, child: &mut Child, tasks: &mut Tasks<'_>, lease: Option<Digest>) -> Result<()> {
        let (mut last_check, mut failures) = (Instant::now(), 0);
        while self.may_continue(lease, SLOW_POLL_INTERVAL) {
            child.check_running()?;
            tasks.tick(child);
            self.proxy.set_keep_alive(self.config.successor().is_none());
            if last_check.elapsed().as_secs() < self.config.program.health.interval_seconds.into() {
                continue;
            }
            listeners::restrict_to_loopback(child.address().port());
            let is_suspect = self.proxy.is_failing.swap(false, Ordering::Relaxed) || failures > 0;
            let check = if is_suspect { DefaultCheck::Request } else { DefaultCheck::Connect };
            match health::check(&self.config, child, check) {
                Ok(()) => {
                    failures = 0;
                    self.service.report(Health::Active, "");
                }
                Err(failure) => {
                    eprintln!("idunn: {failure}");
                    failures += 1;
                    if failures >= FAILURE_THRESHOLD {
                        self.service.report(Health::Failed, &failure);
                    }
                }
            }
            last_check = Instant::now();
        }
        Ok(())
    }

    /// Sleeps for at most `interval` and returns whether the program may keep running.
    fn may_continue(&self, lease: Option<Digest>, interval: Duration) -> bool {
        self.service.lease().changed(lease, interval) == lease && !self.proxy.is_stopping()
    }
}

/// Polls `done` until it returns true or the timeout expires.
fn poll_until(timeout: Duration, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() && started.elapsed() < timeout {
        std::thread::sleep(Duration::from_millis(2));
    }
}

//! Runs an unmodified program as an Idunn service.
//!
//! The supervisor answers Idunn's health probes, proxies traffic and holds the write lease. A program with state runs
//! only while the supervisor holds the lease's lock. Requests that arrive while no program runs are held, and are then
//! passed to the restarted program or to the newer process that has replaced it.
//!
//! The write lease is the daemon's permission for one process at a time to write the service's data. During a
//! deployment, the new supervisor reports `Warming` to say that it is ready to receive the lease.

mod child;
mod config;
mod health;
mod http;
mod proxy;

pub(crate) use config::{SUCCESSOR_FILE, VARIABLES, wrap};

use child::Child;
use config::Config;
use idunn_runtime::{Digest, Health, Service};
use proxy::Proxy;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The subcommand of the helper executable `idunn-keeper` that runs [`main`].
pub const SUBCOMMAND: &str = "supervise";

/// The polling interval while clients may be waiting.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The polling interval while the program serves. A change of the lease interrupts it.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Consecutive failed checks after which the service is reported as failed.
const FAILURE_THRESHOLD: u32 = 3;
/// The state directory of a trial run, in the instance's private `/tmp`.
const TRIAL_STATE_DIR: &str = "/tmp/idunn-trial";

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Runs the supervisor with the arguments that follow [`SUBCOMMAND`].
#[must_use]
pub fn main(arguments: &[String]) -> ExitCode {
    let Err(error) = Supervisor::new(&arguments.concat()).and_then(|supervisor| supervisor.run()) else {
        return ExitCode::SUCCESS;
    };
    eprintln!("idunn: {}", runtime::error_chain(&*error));
    ExitCode::FAILURE
}

struct Supervisor {
    config: Config,
    service: Service,
    proxy: Arc<Proxy>,
}

impl Supervisor {
    fn new(config: &str) -> Result<Self> {
        let config: Config = serde_json::from_str(config)?;
        let service = Service::from_environment()?;
        // Do not report `Warming` yet, because the daemon would then stop the old release.
        service.report(Health::Degraded, "the program is starting");
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let proxy = Proxy::start(service.clone(), &config)?;
        service.serve_probe_socket()?;
        Ok(Self { config, service, proxy })
    }

    fn run(&self) -> Result<()> {
        if !self.config.needs_lease {
            return self.serve(None);
        }
        if self.config.needs_trial_run {
            self.run_trial().map_err(|error| {
                format!("the trial run on an empty state directory failed (`program.trial = false` skips it): {error}")
            })?;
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
                self.serve(Some(guard.lease()))?;
                self.service.report(Health::Degraded, "the program is stopped: its write lease was revoked");
            }
        }
        self.proxy.wait_for_clients(self.config.drain_timeout());
        Ok(())
    }

    /// Checks that the release can start, before the old release is stopped for it.
    fn run_trial(&self) -> Result<()> {
        eprintln!("idunn: trial run on an empty state directory");
        let state_dir = Path::new(TRIAL_STATE_DIR);
        fs::create_dir(state_dir)?;
        let mut child = Child::spawn(&self.config, Some(state_dir))?;
        self.wait_until_healthy(&mut child, None)?;
        child.stop(self.config.stop_timeout());
        Ok(crate::release::remove(state_dir)?)
    }

    /// Runs the program until the lease changes or the supervisor is told to stop. No process of it survives this call.
    fn serve(&self, lease: Option<Digest>) -> Result<()> {
        let started = Instant::now();
        let mut child = Child::spawn(&self.config, self.config.state.as_deref())?;
        if self.wait_until_healthy(&mut child, lease)? {
            eprintln!("idunn: the program became healthy in {} ms", started.elapsed().as_millis());
            self.proxy.forward_to(Some(child.address()));
            self.service.report(Health::Active, "");
            self.monitor(&mut child, lease)?;
        }
        if self.proxy.is_stopping() {
            self.proxy.wait_for_clients(self.config.drain_timeout());
        }
        let stop_started = Instant::now();
        self.proxy.drain(self.config.drain_timeout());
        child.stop(self.config.stop_timeout());
        eprintln!("idunn: the program drained and stopped in {} ms", stop_started.elapsed().as_millis());
        Ok(())
    }

    /// Returns false if the program has to stop before it is healthy.
    fn wait_until_healthy(&self, child: &mut Child, lease: Option<Digest>) -> Result<bool> {
        let (started, start_timeout_secs) = (Instant::now(), self.config.program.health.start_seconds);
        // Poll less often the longer the start takes: every 5% of the time so far.
        while self.may_continue(lease, (started.elapsed() / 20).clamp(FAST_POLL_INTERVAL, SLOW_POLL_INTERVAL / 2)) {
            child.check_running()?;
            let Err(failure) = health::check(&self.config.program, child) else { return Ok(true) };
            if started.elapsed().as_secs() >= start_timeout_secs.into() {
                return Err(format!(
                    "not healthy after {start_timeout_secs} s (`program.health.start_seconds`): {failure}"
                )
                .into());
            }
            self.service.report(Health::Degraded, &failure);
        }
        Ok(false)
    }

    /// Runs periodic health checks until the lease changes or the supervisor is told to stop. Fails if the program
    /// exits.
    fn monitor(&self, child: &mut Child, lease: Option<Digest>) -> Result<()> {
        let (mut last_check, mut failures) = (Instant::now(), 0);
        while self.may_continue(lease, SLOW_POLL_INTERVAL) {
            child.check_running()?;
            self.proxy.set_keep_alive(self.config.successor().is_none());
            if last_check.elapsed().as_secs() < self.config.program.health.interval_seconds.into() {
                continue;
            }
            match health::check(&self.config.program, child) {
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

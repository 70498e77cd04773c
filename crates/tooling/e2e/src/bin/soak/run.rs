//! Runs one deployment.
//!
//! A run is divided into *epochs*. In each, the accounts take steps while rounds of faults alternate with recoveries. At
//! its end they delete their clusters, and a sample shows what remains.

use crate::account::{Account, Provider};
use crate::deployment::{BIDDER_HANDLES, Deployment};
use crate::faults::{Focus, Planner, Round};
use crate::gateway::Session;
use crate::growth::{self, Sample};
use crate::invariants::{self, Observer};
use crate::journal::{Journal, Violation};
use crate::moments::{Auditor, wait_for_continuous_backup};
use crate::steps::Step;
use crate::totals::Totals;
use crate::{Options, StoreKind, atproto_network, injector, samples};
use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rustix::process::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// No server restarts in the last epoch, so that each has an earlier sample.
const MIN_EPOCHS: u32 = 2;
const MAX_EPOCHS: u32 = 6;
/// A shorter epoch would spend most of its time deleting clusters.
const MIN_EPOCH_MINUTES: u32 = 3;
const OBSERVATION_INTERVAL: Duration = Duration::from_millis(50);
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);
const SIGN_IN_INTERVAL: Duration = Duration::from_secs(5);
const STEPS_FILE: &str = "steps.log";
const PRINTED_STEPS: usize = 80;

/// Runs the deployment with `store`, and prints the result. After a failure, its directory remains.
pub(crate) fn run(options: &Options, store: StoreKind, seed: u64) -> Result<ExitCode> {
    let directory = tempfile::Builder::new().prefix(&format!("soak-{}-", store.name())).tempdir()?.keep();
    println!("{}: the steps and logs are in {}; they are deleted if the run passes", store.name(), directory.display());
    let journal = Journal::create(&directory.join(STEPS_FILE))?;
    // The other threads would wait for one that has panicked.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::exit(1);
    }));
    tracing::dispatcher::set_global_default(e2e::file_log(&directory.join("machines.log"))?)?;
    let deployment = Deployment::new(&directory, store, options)?;
    let run = Run {
        options,
        store,
        deployment: &deployment,
        journal: &journal,
        sessions: OnceLock::new(),
        observer: Mutex::default(),
        auditor: Auditor::new(&deployment)?,
        steps: (0..options.accounts).map(|_| AtomicU64::new(0)).collect(),
        steps_by_kind: Mutex::default(),
        faults_by_kind: Mutex::default(),
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| run.observe(&is_done));
        scope.spawn(|| run.renew_lost_sign_ins(&is_done));
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) && journal.failure().is_none() {
                journal.report("moments", run.auditor.check_new_moments(&journal));
                journal
                    .report("locks", crate::repository_locks::expire_abandoned(&deployment.repository.path, &journal));
                sleep(AUDIT_INTERVAL);
            }
        });
        for index in 0..deployment.replicas.len() {
            let deployment = &deployment;
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    // The load balancer gets the result.
                    let _ = deployment.check_health(index);
                    sleep(HEALTH_INTERVAL);
                }
            });
        }
        journal.report("run", run.run_epochs(seed));
        is_done.store(true, Ordering::Relaxed);
    });
    let totals = run.totals();
    println!("{}: the steps were {}", store.name(), totals.describe_steps());
    println!("{}: the faults were {}", store.name(), totals.describe_faults());
    let Some(failure) = journal.failure() else {
        deployment.stop(false)?;
        std::fs::remove_dir_all(&directory)?;
        println!("{}: passed with {totals}", store.name());
        return Ok(ExitCode::SUCCESS);
    };
    deployment.stop(true)?;
    let steps = last_steps(&directory)?;
    let name = store.name();
    println!(
        "{name}: the last steps:\n{steps}\n{name}: FAILED after {totals}\n  {failure}\n  All steps and logs are in {}\n  \
         Repeat it with `cargo xtask soak --minutes {} --seed {seed} --store {name}`, and the same other flags",
        directory.display(),
        options.minutes
    );
    Ok(ExitCode::FAILURE)
}

fn last_steps(directory: &Path) -> Result<String> {
    let steps = std::fs::read_to_string(directory.join(STEPS_FILE))?;
    let lines = Vec::from_iter(steps.lines());
    Ok(lines[lines.len().saturating_sub(PRINTED_STEPS)..].join("\n"))
}

struct Run<'a> {
    options: &'a Options,
    store: StoreKind,
    deployment: &'a Deployment,
    journal: &'a Journal,
    /// The session of each user handle, once all have signed in.
    sessions: OnceLock<Vec<Session>>,
    observer: Mutex<Observer>,
    auditor: Auditor<'a>,
    /// The completed steps of each tenant.
    steps: Vec<AtomicU64>,
    steps_by_kind: Mutex<BTreeMap<Step, u64>>,
    faults_by_kind: Mutex<BTreeMap<&'static str, u64>>,
}

impl Run<'_> {
    fn step_counts(&self) -> Vec<u64> {
        self.steps.iter().map(|steps| steps.load(Ordering::Relaxed)).collect()
    }

    fn totals(&self) -> Totals {
        let steps_by_kind = self.steps_by_kind.lock().clone();
        let contracts = self.observer.lock().contracts();
        let (moments, values) = self.auditor.totals();
        Totals { steps_by_kind, contracts, faults_by_kind: self.faults_by_kind.lock().clone(), moments, values }
    }

    /// Supervises the processes and checks the machines, until `is_done`.
    fn observe(&self, is_done: &AtomicBool) {
        while !is_done.load(Ordering::Relaxed) {
            for process in self.deployment.processes() {
                // The others must stay supervised, because a fault may be waiting for one.
                self.journal.report("observer", process.supervise(self.journal));
            }
            self.journal.report("observer", self.observer.lock().observe(self.deployment));
            sleep(OBSERVATION_INTERVAL);
        }
    }

    /// Signs an account in again when the gateway asks for that, until `is_done`. A refresh token works only once, so
    /// a fault between its use and the saving of its replacement ends the sign-in for renting.
    fn renew_lost_sign_ins(&self, is_done: &AtomicBool) {
        let started_at = Instant::now();
        while !is_done.load(Ordering::Relaxed) {
            let sessions = self.sessions.get().into_iter().flatten();
            for (handle, session) in self.deployment.user_handles().zip(sessions) {
                let Ok(description) = session.call("getSession", &json!({})) else { break };
                if description["market"]["signInRequired"] == true && self.journal.has_had_fault_since(started_at) {
                    // The earlier browser session stays valid, so the new one is not needed.
                    let result = Session::sign_in(&self.deployment.directory, handle).map(drop);
                    self.journal.record(handle, format!("signs in again, because the gateway requires it: {result:?}"));
                }
            }
            sleep(SIGN_IN_INTERVAL);
        }
    }

    /// Starts the processes, lets tenants and bidders vouch for each other, and signs the accounts in. The last session
    /// is that of the probe.
    fn start(&self) -> Result<Vec<Session>> {
        for process in self.deployment.processes() {
            process.start();
            self.journal.retry(format_args!("start {}", process.name), || {
                ensure!(process.run_number() <= 1, Violation("it has exited".to_owned()));
                ensure!(process.is_ready(), "it has not logged that it is ready");
                Ok(())
            })?;
        }
        self.limit_link_relay()?;
        let bidders = BIDDER_HANDLES.into_iter().map(atproto_network::sign_in).collect::<Result<Vec<_>>>()?;
        let mut sessions = Vec::new();
        for handle in self.deployment.user_handles() {
            let tenant = atproto_network::sign_in(handle)?;
            for bidder in &bidders {
                tenant.vouch_for(&bidder.did)?;
                bidder.vouch_for(&tenant.did)?;
            }
            let sign_in = || Session::sign_in(&self.deployment.directory, handle);
            sessions.push(self.journal.retry(format_args!("sign in as {handle}"), sign_in)?);
        }
        Ok(sessions)
    }

    /// Restarts a separate relay with a limit that the strangers reach, and with the gateway's nodes above that limit.
    fn limit_link_relay(&self) -> Result<()> {
        let Some(relay) = &self.deployment.link_relay else { return Ok(()) };
        let has_other_release = self.options.program.is_some() || self.options.gateway_program.is_some();
        if has_other_release {
            return Ok(());
        }
        let ticket =
            self.journal.retry("read the ticket", || self.deployment.read_ticket().context("it is missing"))?;
        // This leaves room for the bidders and the plain VMs.
        let max_clients = 24 + 2 * self.options.accounts;
        relay.add_flags(&[format!("--admit={ticket}"), format!("--max-clients={max_clients}")]);
        relay.kill()?;
        relay.wait_for_exit(self.journal)?;
        relay.start();
        self.journal.retry("restart the link relay", || {
            ensure!(relay.is_ready(), "it has not logged that it is ready");
            Ok(())
        })
    }

    fn run_epochs(&self, seed: u64) -> Result<()> {
        let new_sessions = self.start()?;
        let sessions = self.sessions.get_or_init(|| new_sessions);
        let mut probed_providers = vec![Provider::Bidder(0), Provider::Bidder(1)];
        let mut providers = vec![Provider::Market; 3];
        if self.options.gateway_program.is_none() {
            probed_providers.extend([Provider::Local, Provider::Cloud]);
            providers.extend([Provider::Local, Provider::Cloud]);
        }
        // Each account has its own generator, so that its steps do not depend on the timing of the others.
        let mut random = StdRng::seed_from_u64(seed);
        let probe_session = sessions.last().expect("there is a probe");
        let mut accounts = Vec::new();
        for (handle, session) in self.deployment.user_handles().zip(sessions) {
            let name = handle.trim_end_matches(".test");
            let random = StdRng::from_rng(&mut random);
            accounts.push(Account::new(
                name,
                self.deployment,
                self.journal,
                session,
                probe_session,
                &providers,
                random,
            ));
        }
        let (probe, tenants) = accounts.split_last_mut().expect("there is a probe");
        if self.options.takes_each_step() {
            crate::account::share_script(tenants);
        }
        let has_postgres = self.store == StoreKind::Postgres;
        let mut planner = Planner { random, focus: self.options.faults, has_postgres, may_restart: true };
        if self.options.pauses_replicas() {
            probe.probe_with_pause(&probed_providers, || injector::pause_replicas(self.deployment, self.journal))?;
            self.count_fault("pause of the replicas");
        }
        if has_postgres && self.options.pauses_store() {
            probe.probe_with_pause(&probed_providers, || injector::pause_store(self.deployment, self.journal))?;
            self.count_fault("pause of the store");
        }
        let mut recover = || self.recover(probe, &probed_providers);

        recover()?;
        let mut samples = Vec::new();
        self.add_sample(&mut samples)?;
        let epochs = (self.options.minutes / MIN_EPOCH_MINUTES).clamp(MIN_EPOCHS, MAX_EPOCHS);
        let restart_epochs = if self.options.faults == Some(Focus::Starts) { epochs - 1 } else { epochs.div_ceil(2) };
        let started_at = Instant::now();
        for epoch in 1..=epochs {
            planner.may_restart = epoch <= restart_epochs;
            let deadline = started_at + Duration::from_secs(60) * self.options.minutes * epoch / epochs;
            self.run_epoch(tenants, &mut planner, deadline, &mut recover);
            self.add_sample(&mut samples)?;
            println!("{}: epoch {epoch} of {epochs} ended after {}", self.store.name(), self.totals());
        }
        for host in self.deployment.hosts() {
            host.process.stop(Signal::TERM)?;
        }
        for host in self.deployment.hosts() {
            host.process.wait_for_exit(self.journal)?;
        }
        self.totals().check(self.options)
    }

    fn run_epoch(
        &self,
        tenants: &mut [Account<'_>],
        planner: &mut Planner,
        deadline: Instant,
        recover: &mut dyn FnMut() -> Result<()>,
    ) {
        let is_ending = AtomicBool::new(false);
        thread::scope(|scope| {
            for (tenant, steps) in tenants.iter_mut().zip(&self.steps) {
                let is_ending = &is_ending;
                scope.spawn(move || {
                    let result = self.take_steps(tenant, steps, is_ending);
                    self.journal.report(tenant.name, result);
                });
            }
            self.journal.report("recovery", self.inject_faults(planner, deadline, recover));
            is_ending.store(true, Ordering::Relaxed);
        });
    }

    fn take_steps(&self, tenant: &mut Account<'_>, steps: &AtomicU64, is_ending: &AtomicBool) -> Result<()> {
        while !is_ending.load(Ordering::Relaxed) || tenant.has_scripted_steps() {
            let step = tenant.step()?;
            *self.steps_by_kind.lock().entry(step).or_default() += 1;
            steps.fetch_add(1, Ordering::Relaxed);
        }
        tenant.delete_all()
    }

    fn count_fault(&self, kind: &'static str) {
        *self.faults_by_kind.lock().entry(kind).or_default() += 1;
    }

    /// No round begins before everything has recovered from the last one, because it could repair what that one broke.
    fn inject_faults(
        &self,
        planner: &mut Planner,
        deadline: Instant,
        recover: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        self.wait_for_steps(&self.step_counts())?;
        let mut run_round = |round: Option<Round>| {
            if let Some(round) = round {
                injector::inject(&round, self.deployment, self.journal)?;
                for fault in round.faults() {
                    self.count_fault(fault.kind());
                }
            }
            let steps_after_fault = self.step_counts();
            recover()?;
            self.wait_for_steps(&steps_after_fault)
        };
        if self.options.is_scripted() {
            return planner.script().into_iter().map(Some).try_for_each(run_round);
        }
        // Even an epoch whose first steps outlast its deadline has one round.
        loop {
            run_round(planner.next_round())?;
            if Instant::now() > deadline {
                return Ok(());
            }
        }
    }

    /// Waits until each tenant has completed more steps than `earlier_counts`. Each step has its own timeouts.
    fn wait_for_steps(&self, earlier_counts: &[u64]) -> Result<()> {
        while self.step_counts().iter().zip(earlier_counts).any(|(count, earlier)| count == earlier) {
            ensure!(self.journal.failure().is_none(), "the run has failed");
            sleep(OBSERVATION_INTERVAL);
        }
        Ok(())
    }

    /// Waits until all processes serve, each of `providers` has run a new cluster's Pod, and all machines have claims.
    fn recover(&self, probe: &mut Account<'_>, providers: &[Provider]) -> Result<()> {
        self.journal.retry("see that all processes are ready", || {
            for process in self.deployment.processes() {
                ensure!(process.is_ready(), "{} has not started", process.name);
            }
            (0..self.deployment.replicas.len()).try_for_each(|index| self.deployment.check_health(index))
        })?;
        probe.probe(providers)?;
        invariants::wait_for_claims(self.deployment, self.journal)?;
        if !self.deployment.has_other_gateway {
            wait_for_continuous_backup(self.deployment, self.journal)?;
        }
        self.journal.record("recovery", "everything works");
        Ok(())
    }

    /// Waits until nothing has grown, because some things are released only after a timeout.
    fn add_sample(&self, earlier: &mut Vec<Sample>) -> Result<()> {
        invariants::wait_for_no_machines(self.deployment, self.journal)?;
        let sample = self.journal.retry("return to the earlier size", || {
            let contracts = self.observer.lock().contracts();
            let sample = samples::take(self.deployment, contracts)?;
            let findings = growth::find(earlier, &sample);
            if !findings.is_empty() {
                sleep(Duration::from_secs(2));
            }
            ensure!(findings.is_empty(), "these have grown:\n    {}", findings.join("\n    "));
            Ok(sample)
        })?;
        for (gauge, value) in &sample.values {
            self.journal.record("sample", format!("{gauge}: {value}"));
        }
        earlier.push(sample);
        Ok(())
    }
}

//! Compares the server's memory with the heavy account's charge, and times the quiet account's requests.

use super::super::client::Api;
use super::scene::Scene;
use anyhow::{Context, Result, ensure};
use e2e::until;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// The memory may grow by this multiple of the charge, plus one of the allowances.
const FACTOR: u64 = 2;
/// For connections and their buffers, which are limited by count, and for charges that are too brief to be sampled.
const PEAK_ALLOWANCE: u64 = 128 * MIB;
/// For the store's cache and the allocator's partly used pages.
const RETAINED_ALLOWANCE: u64 = 64 * MIB;
/// A single request that takes more than this beyond its charge is repeated at the permitted concurrency.
const UNCHARGED_PER_REQUEST: u64 = 4 * MIB;
/// Generous, because the server is a debug build on a host that runs other tests.
const MAX_QUIET_LATENCY: Duration = Duration::from_secs(8);
/// The server is idle after this many consecutive samples without a runnable thread.
const IDLE_SAMPLES: usize = 3;
/// The time in which the server must release the memory of finished work.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The anonymous memory of a process, or `None` if it has exited.
pub(super) fn resident_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(kib.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

fn has_runnable_thread(pid: u32) -> Result<bool> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).context("the server has exited")?;
    let mut states = threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    Ok(states.any(|stat| stat.contains(") R ")))
}

/// The server's memory and the heavy account's charge during a part of a case.
#[derive(Clone, Copy, Default)]
struct Phase {
    initial_resident: u64,
    initial_charged: u64,
    peak_resident: u64,
    peak_charged: u64,
}

impl Phase {
    fn growth(&self) -> u64 {
        self.peak_resident.saturating_sub(self.initial_resident)
    }

    fn charged(&self) -> u64 {
        self.peak_charged.saturating_sub(self.initial_charged)
    }
}

#[derive(Default)]
struct Samples {
    phase: Phase,
    /// The phases other than the current one, in the order of their start.
    other_phases: Vec<Phase>,
    /// The peak of the memory since [`Meter::exceeds_charge`] has started its request.
    recent_resident: u64,
    slowest_quiet: Duration,
    violations: Vec<String>,
}

/// Takes samples in the background during one case.
pub(super) struct Meter {
    pid: u32,
    operator: Api,
    usage_path: String,
    initial_resident: u64,
    initial_charged: u64,
    samples: Arc<Mutex<Samples>>,
    is_finished: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

pub(super) struct Report {
    pub(super) summary: String,
    pub(super) violations: Vec<String>,
}

impl Meter {
    pub(super) fn start(scene: &Scene) -> Result<Self> {
        let pid = scene.pid;
        let mut meter = Self {
            pid,
            operator: scene.operator.clone(),
            usage_path: scene.usage_path.clone(),
            initial_resident: resident_bytes(pid).context("the server has exited")?,
            initial_charged: charged_bytes(&scene.operator, &scene.usage_path)?,
            samples: Arc::default(),
            is_finished: Arc::default(),
            threads: Vec::new(),
        };
        meter.samples.lock().phase = meter.new_phase()?;
        meter.repeat(Duration::from_millis(10), move |samples| {
            let resident = resident_bytes(pid).context("the server has exited")?;
            let mut samples = samples.lock();
            samples.phase.peak_resident = samples.phase.peak_resident.max(resident);
            samples.recent_resident = samples.recent_resident.max(resident);
            Ok(())
        });
        let operator = scene.operator.clone();
        let usage_path = scene.usage_path.clone();
        meter.repeat(Duration::from_millis(80), move |samples| {
            let charged = charged_bytes(&operator, &usage_path)?;
            let mut samples = samples.lock();
            samples.phase.peak_charged = samples.phase.peak_charged.max(charged);
            Ok(())
        });
        let quiet = scene.quiet.clone();
        let site = scene.quiet_site.clone();
        meter.repeat(Duration::from_millis(200), move |samples| {
            let started = Instant::now();
            quiet.get("/api/v1/namespaces/default")?.ok().context("the quiet account's API")?;
            site.expect("/", 404, "").context("the quiet account's site")?;
            let mut samples = samples.lock();
            samples.slowest_quiet = samples.slowest_quiet.max(started.elapsed());
            Ok(())
        });
        Ok(meter)
    }

    fn new_phase(&self) -> Result<Phase> {
        Ok(Phase {
            initial_resident: resident_bytes(self.pid).context("the server has exited")?,
            initial_charged: charged_bytes(&self.operator, &self.usage_path)?,
            ..Phase::default()
        })
    }

    /// Measures the following requests by themselves, so that the charge of earlier ones does not cover them.
    pub(super) fn start_phase(&self) -> Result<()> {
        let next = self.new_phase()?;
        let mut samples = self.samples.lock();
        let finished = std::mem::replace(&mut samples.phase, next);
        samples.other_phases.push(finished);
        Ok(())
    }

    /// Measures the following requests together with the first ones of the case.
    pub(super) fn resume_first_phase(&self) {
        let mut samples = self.samples.lock();
        if !samples.other_phases.is_empty() {
            let first = samples.other_phases.remove(0);
            let finished = std::mem::replace(&mut samples.phase, first);
            samples.other_phases.push(finished);
        }
    }

    /// Calls `sample` until the case ends or it fails.
    fn repeat(&mut self, pause: Duration, sample: impl Fn(&Mutex<Samples>) -> Result<()> + Send + 'static) {
        let samples = self.samples.clone();
        let is_finished = self.is_finished.clone();
        self.threads.push(std::thread::spawn(move || {
            while !is_finished.load(Ordering::Relaxed) {
                if let Err(error) = sample(&samples) {
                    samples.lock().violations.push(format!("{error:#}"));
                    return;
                }
                std::thread::sleep(pause);
            }
        }));
    }

    /// Runs `request`, and also returns whether it has taken noticeably more memory than the case was charged.
    pub(super) fn exceeds_charge<T>(&self, request: impl FnOnce() -> Result<T>) -> Result<(T, bool)> {
        let before = resident_bytes(self.pid).context("the server has exited")?;
        self.samples.lock().recent_resident = before;
        let output = request()?;
        let samples = self.samples.lock();
        let growth = samples.recent_resident.saturating_sub(before);
        Ok((output, growth > samples.phase.charged() + UNCHARGED_PER_REQUEST))
    }

    /// Waits until the controllers and caches have processed a write. On a busy host, a fixed pause would not do.
    pub(super) fn wait_until_idle(&self) -> Result<()> {
        let mut idle_samples = 0;
        let started = Instant::now();
        while idle_samples < IDLE_SAMPLES && started.elapsed() < SETTLE_TIMEOUT {
            idle_samples = if has_runnable_thread(self.pid)? { 0 } else { idle_samples + 1 };
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    /// The growth of the account's charge since the start of the case.
    pub(super) fn charged(&self) -> Result<u64> {
        Ok(charged_bytes(&self.operator, &self.usage_path)?.saturating_sub(self.initial_charged))
    }

    /// Requires that the memory which remains after the requests is covered by the charge which remains.
    pub(super) fn check_retained(&self) -> Result<()> {
        let mut message = String::new();
        let settled = until("the release of memory", SETTLE_TIMEOUT, || {
            let growth = resident_bytes(self.pid).unwrap_or(u64::MAX).saturating_sub(self.initial_resident);
            let charged = self.charged()?;
            message = format!("{} MiB remain in use, and {} MiB are charged", growth / MIB, charged / MIB);
            Ok(growth <= FACTOR * charged + RETAINED_ALLOWANCE)
        });
        ensure!(settled.is_ok(), "{message}");
        Ok(())
    }

    pub(super) fn finish(self) -> Report {
        self.is_finished.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().expect("sampling does not panic");
        }
        let samples = std::mem::take(&mut *self.samples.lock());
        let mut violations = samples.violations;
        let mut peaks = Vec::new();
        for phase in [&samples.phase].into_iter().chain(&samples.other_phases) {
            let peak = format!("+{} MiB for {} MiB charged", phase.growth() / MIB, phase.charged() / MIB);
            if phase.growth() > FACTOR * phase.charged() + PEAK_ALLOWANCE {
                violations.push(format!("peak {peak}"));
            }
            peaks.push(peak);
        }
        let latency = format!("the quiet account waited {:.1?}", samples.slowest_quiet);
        if samples.slowest_quiet > MAX_QUIET_LATENCY {
            violations.push(latency.clone());
        }
        Report { summary: format!("peak {}; {latency}", peaks.join(", then ")), violations }
    }
}

fn charged_bytes(operator: &Api, usage_path: &str) -> Result<u64> {
    operator.get(usage_path)?.ok()?["memory"]["used"].as_u64().context("the usage has no memory")
}
